/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The interface for remote files: attributes, non-blocking I/O and change notification on the
 * holder, and proxy files on other nodes. Included by kpi.h, which defines the integer types,
 * kpi_file, kpi_poll and kpi_waitq.
 */
#ifndef HOLON_KPI_FILE_H
#define HOLON_KPI_FILE_H

struct kpi_attr;
struct kpi_iter; /* struct iov_iter */

/* The type of an open file. The numbers are part of the wire format. */
enum kpi_file_kind {
	KPI_FILE_REGULAR = 1,
	KPI_FILE_DELETED = 2, /* regular, but unlinked */
	KPI_FILE_DIR = 3,
	KPI_FILE_PIPE = 4,
	KPI_FILE_FIFO = 5,
	KPI_FILE_TTY = 6,
	KPI_FILE_CHAR = 7,
	KPI_FILE_BLOCK = 8,
	KPI_FILE_SOCKET = 9,
	KPI_FILE_ANON = 10, /* eventfd, epoll and the like */
	KPI_FILE_PROXY = 11, /* made by kpi_proxy_new */
};

struct kpi_file_info {
	u32 kind;
	u32 flags; /* O_* */
	u32 readable;
	u32 writable;
	u32 can_serve; /* its holder can use kpi_try_*() on it */
	u32 mode; /* st_mode */
	u32 uid; /* in the initial user namespace */
	u32 gid;
	u32 rdev; /* new_encode_dev; for a socket, see HOLON_SOCKET_RDEV */
	u32 dev; /* of the file system, new_encode_dev */
	u32 nlink;
	u32 blksize;
	u64 ino;
	s64 size; /* for a socket, whether it may have an address that others cannot bind */
	s64 pos;
};

#define KPI_FILE_NAME_LEN_MAX 4096

/* --- any open file (fd/file_info.c, fd/file_ref.c) --- */
void kpi_file_get(struct kpi_file *f);
void kpi_file_put(struct kpi_file *f);
/* A new reference to the file behind a descriptor of the calling task, or NULL. */
struct kpi_file *kpi_file_of_fd(int fd);
/* Gives the file a descriptor in the calling task; takes a reference of its own. */
int kpi_file_install(struct kpi_file *f, u32 flags);
void kpi_file_info(struct kpi_file *f, struct kpi_file_info *out);
/* Writes its path, or a name such as "pipe:[1]". Returns the length without NUL, or -errno. */
s64 kpi_file_name(struct kpi_file *f, u8 *out, size_t len);

/* --- non-blocking I/O (fd/serve_io.c) --- */
/*
 * Returns the number of bytes read, 0 at the end of the file, or -EAGAIN instead of waiting for a
 * writer. Regular files may wait for their disk. A `pos` of -1 means the file position. Only for
 * kernel threads.
 */
s64 kpi_try_read(struct kpi_file *f, u8 *buf, size_t len, s64 pos);
/* The same for inotify, and FIONREAD for it or a terminal. Both borrow a job init's memory. */
bool kpi_file_is_inotify(struct kpi_file *f);
s64 kpi_inotify_read(struct kpi_file *f, struct task_struct *init, u8 *buf, size_t len);
s64 kpi_file_unread(struct kpi_file *f, struct task_struct *init);
s64 kpi_try_write(struct kpi_file *f, const u8 *buf, size_t len, s64 pos);
u32 kpi_try_poll(struct kpi_file *f); /* EPOLL* */
s64 kpi_try_llseek(struct kpi_file *f, s64 offset, u32 whence);
int kpi_try_fsync(struct kpi_file *f, bool data_only);
/* The timeout of a read without data, in ms, or -1 if there is none. */
s64 kpi_read_timeout_ms(struct kpi_file *f);
/* `buf` has KPI_IOCTL_LEN_MAX bytes for the argument or result. `arg` is a numeric argument. */
s64 kpi_try_ioctl(struct kpi_file *f, u32 cmd, u64 arg, u8 *buf);

/* How an ioctl uses its argument. */
enum kpi_ioctl_dir {
	KPI_IOCTL_UNKNOWN = 0,
	KPI_IOCTL_NUMBER = 1,
	KPI_IOCTL_IN = 2,
	KPI_IOCTL_OUT = 3,
};
#define KPI_IOCTL_LEN_MAX 64
u32 kpi_ioctl_dir(u32 cmd, size_t *len);

/* --- other operations (fd/serve_control.c); netproto::msg::file::Control describes them --- */
enum kpi_control {
	KPI_CONTROL_FLAGS = 1,
	KPI_CONTROL_PIPE_SIZE = 2,
	KPI_CONTROL_RESIZE_PIPE = 3,
	KPI_CONTROL_PIPE_ROOM = 4,
	KPI_CONTROL_STAT = 5,
	KPI_CONTROL_STATFS = 6,
};
#define KPI_CONTROL_LEN_MAX 144
s64 kpi_file_control(struct kpi_file *f, u32 control, u64 arg, u8 *out);
int kpi_file_attr(struct kpi_file *f, struct kpi_attr *out);
int kpi_file_reopen(struct kpi_file *f, u32 flags, struct kpi_file **out);

/* --- system calls (fd/proxy_syscall.c); described in kapi/src/fd/control.rs --- */
int kpi_sys_statfs(u64 name, u64 to);
int kpi_sys_fstatfs(u32 fd, u64 to);
s64 kpi_sys_mmap(struct kpi_file *f, u64 start, u64 len, u64 prot, u64 flags, u64 offset);
s64 kpi_proxy_writev(struct kpi_file *f, u64 vector, u32 count);
bool kpi_socket_forwards_ioctl(u32 cmd);
s64 kpi_file_transfer(struct kpi_file *f, u8 *buf, size_t len, s64 pos, bool writes);
s32 kpi_file_wait(struct kpi_file *f, u32 events, bool may_sleep);

/* --- change notification (fd/serve_poll.c) --- */
struct kpi_watch;
int kpi_watch_init(void);
void kpi_watch_exit(void); /* flushes the queued work */
/* The watch holds a reference to the file. `id` is passed to kapi_watch_run(). */
struct kpi_watch *kpi_watch_new(struct kpi_file *f, u64 id);
/* Queues kapi_watch_run(), which never runs concurrently for the same watch. */
void kpi_watch_kick(struct kpi_watch *w);
void kpi_watch_kick_after(struct kpi_watch *w, u32 delay_ms); /* replaces an earlier delay */
/* Kicks once at the file's next change. Returns whether it has changed since the last call. */
bool kpi_watch_arm(struct kpi_watch *w);
void kpi_watch_free(struct kpi_watch *w); /* may be called from kapi_watch_run */
/* After the first, the second waits up to a second until the watch has closed its file. */
void kpi_watch_begin_close(struct kpi_watch *w);
void kpi_watch_await_close(u64 id);
void kapi_watch_run(u64 id);

/* --- proxy files (fd/proxy_attr.c, fd/proxy_inode.c, fd/proxy_ops.c) --- */
/* `ctx` is passed to the callbacks. kapi_proxy_release() frees it, even if this fails. */
int kpi_proxy_new(void *ctx, const struct kpi_file_info *info, const char *name, u32 flags,
		  struct kpi_file **out);
void *kpi_proxy_ctx(struct kpi_file *f); /* NULL if it is not a proxy */
bool kpi_proxy_is_alias(struct kpi_file *f);
struct kpi_file *kpi_proxy_lock_file(struct kpi_file *f); /* borrowed from `f`, or NULL */
int kpi_proxy_adopt_for_stores(struct kpi_file *f, struct kpi_file **out);

size_t kpi_iter_len(struct kpi_iter *it);
size_t kpi_iter_put(struct kpi_iter *it, const u8 *data, size_t len); /* bytes copied */
size_t kpi_iter_take(struct kpi_iter *it, u8 *out, size_t len);
void kpi_waitq_wake_poll(struct kpi_waitq *q, u32 events);
bool kpi_waitq_has_pollers(struct kpi_waitq *q);
void kpi_sigpipe(void);

enum kpi_io_flags {
	KPI_IO_NOWAIT = 1,
	KPI_IO_SHARED_FLAGS = 2, /* O_NONBLOCK of the holder's file takes precedence */
};

s64 kapi_proxy_read(void *ctx, struct kpi_iter *to, s64 pos, u32 flags);
s64 kapi_proxy_write(void *ctx, struct kpi_iter *from, s64 pos, u32 flags);
u32 kapi_proxy_poll(void *ctx, struct kpi_file *f, struct kpi_poll *poll, u32 events);
s64 kapi_proxy_ioctl(void *ctx, u32 cmd, u64 arg);
s64 kapi_proxy_llseek(void *ctx, s64 offset, u32 whence);
int kapi_proxy_fsync(void *ctx, bool data_only);
int kapi_proxy_stat(void *ctx, struct kpi_file_info *out);
s64 kapi_proxy_control(void *ctx, u32 control, u8 *out, size_t len);
int kapi_proxy_reopen(void *ctx, u32 flags, struct kpi_file **out);
bool kapi_proxy_is_on_home(void *ctx);
void kapi_proxy_ident(void *ctx, u32 *slot, u64 *id);
void kapi_proxy_release(void *ctx);

#endif
