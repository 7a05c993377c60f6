/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * Objects that are recreated only when a whole job moves or is saved. Unless a function takes a
 * task, it uses the caller's root directory and credentials.
 *
 * Included by kpi.h, after kpi_socket.h.
 */
#ifndef HOLON_KPI_OBJECTS_H
#define HOLON_KPI_OBJECTS_H

/* --- Unix sockets (net/unix_dump.c, net/unix_restore.c) --- */
#define KPI_UNIX_NAME_MAX 109 /* sun_path, and the zero that the kernel appends to a path */

/* These are stored in images. */
#define KPI_UNIX_PASS_CREDENTIALS 1
#define KPI_UNIX_PASS_SECURITY 2
#define KPI_UNIX_PASS_PIDFD 4
#define KPI_UNIX_PASS_RIGHTS 8
#define KPI_UNIX_REUSE_ADDRESS 16
#define KPI_UNIX_KEEP_ALIVE 32
#define KPI_UNIX_WAS_RESET 64

struct kpi_unix_info {
	struct kpi_pair_end end; /* `creator` is 0 if it has no SO_PEERCRED */
	u32 options; /* KPI_UNIX_* */
	u32 backlog_max;
	bool listens, has_peer, is_peer_closed;
	/* It has unaccepted connections, or unread data with a sender's identity. */
	bool is_busy;
};

/* Fails unless it is a Unix socket without further state. PIDs are those that `viewer` sees. */
int kpi_unix_info_of(struct kpi_file *f, struct task_struct *viewer, struct kpi_unix_info *out);
/* Copies the sun_path of the socket or its peer, up to KPI_UNIX_NAME_MAX. Returns the length. */
u32 kpi_unix_name(struct kpi_file *f, bool of_peer, u8 *out);
/* Opens the inode to which it is bound with O_PATH. NULL if there is none. */
struct kpi_file *kpi_unix_inode(struct kpi_file *f, int *err);
/* Whether the task may remove this socket inode, and so bind another socket in its place. */
bool kpi_unix_may_replace(struct kpi_file *inode, struct task_struct *task);

struct kpi_file *kpi_unix_create(u32 type, int *err);
/* Binds to an abstract name, or to the unused socket `inode`, or else to a deleted inode. */
int kpi_unix_bind(struct kpi_file *f, const u8 *name, size_t len, struct kpi_file *inode);
/* Gives an end of a new pair a name without binding it, as accept(2) does. */
int kpi_unix_set_name(struct kpi_file *f, const u8 *name, size_t len);
int kpi_unix_listen(struct kpi_file *f, u32 backlog_max);
/* Connects a datagram socket. A relative name starts at `directory`. */
int kpi_unix_connect(struct kpi_file *f, const u8 *name, size_t len, struct kpi_file *directory);
/* `peer` becomes the process in SO_PEERCRED, unless it is NULL. */
int kpi_unix_apply(struct kpi_file *f, u32 options, struct task_struct *peer);

/* --- inotify instances (fd/inotify.c, fd/inotify_filter.c) --- */
struct kpi_inotify_watch {
	u64 dev, ino;
	u32 number, mask;
};

/*
 * Finds the first watch whose number is at least `from`, or fails with -ENOENT. Returns the length
 * of its inode's path within the file system, which is 0 if the dentry cache has none.
 */
s64 kpi_inotify_next_watch(struct kpi_file *f, u32 from, struct kpi_inotify_watch *out, u8 *path,
			   size_t len);
u32 kpi_inotify_cursor(struct kpi_file *f); /* the number of the next watch */
/* Whether the path leads the task to the watched inode without a symlink, and it may read that. */
bool kpi_inotify_is_reachable(const struct kpi_inotify_watch *watch, struct task_struct *task,
			      const u8 *path_z);
/* Copies the unread events, with unpadded names. Returns their length, even if that is more. */
s64 kpi_inotify_peek(struct kpi_file *f, u8 *out, size_t len);
int kpi_inotify_queue(struct kpi_file *f, const u8 *events, size_t len);
/* From now on, the instance does not report the reads of the program that `daemon` runs. */
int kpi_inotify_ignore_reads(struct kpi_file *f, struct task_struct *daemon);
void kpi_inotify_fini(void);
/* Reads the mountinfo of a job's init. -EOVERFLOW if it does not fit. */
s64 kpi_job_mounts(struct task_struct *init, u8 *out, size_t len);

/* --- directories that are being read (fd/directory.c) --- */
bool kpi_directory_is_at_end(struct kpi_file *f);
int kpi_directory_seek_end(struct kpi_file *f);

#endif
