/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * Sockets: proxies for those of another node, single attempts at an operation on a real one, and
 * the state of Unix socket pairs.
 *
 * Included by kpi.h, after kpi_file.h and kpi_fs.h.
 */
#ifndef HOLON_KPI_SOCKET_H
#define HOLON_KPI_SOCKET_H

/* The operations and their arguments are described in netproto/src/msg/socket.rs. */
enum kpi_socket_action {
	KPI_SOCKET_CREATE = 1,
	KPI_SOCKET_BIND = 2,
	KPI_SOCKET_CONNECT = 3,
	KPI_SOCKET_LISTEN = 4,
	KPI_SOCKET_ACCEPT = 5,
	KPI_SOCKET_NAME = 6,
	KPI_SOCKET_SHUTDOWN = 7,
	KPI_SOCKET_SET_OPTION = 8,
	KPI_SOCKET_GET_OPTION = 9,
	KPI_SOCKET_IOCTL = 10,
	KPI_SOCKET_SEND = 11,
	KPI_SOCKET_RECEIVE = 12,
	KPI_SOCKET_FLUSH = 13,
	KPI_SOCKET_SET_ATTRIBUTES = 14,
};

#define KPI_SOCKET_NAME_MAX 128
#define KPI_SOCKET_CONTROL_MAX 1024
#define KPI_SOCKET_DATA_MAX (48 * 1024)
#define KPI_SOCKET_FILES_MAX 128

/* Flags in the third argument of KPI_SOCKET_RECEIVE. */
#define KPI_SOCKET_REPEATS 1
#define KPI_SOCKET_CHECK_LENGTH 2
#define KPI_SOCKET_CHECK_CONTROL 4

struct kpi_bytes {
	u8 *at;
	u32 len;
};

struct kpi_socket_parts {
	struct kpi_bytes name, control, data;
	struct kpi_file **files;
	u32 files_len;
};

/*
 * The lengths in `output` are the capacities on entry, and what was filled in on success. The
 * caller gets a reference to each file in `output`, and none if the call fails.
 */
struct kpi_socket_call {
	u32 action;
	s32 args[3];
	bool may_wait;
	bool has_sender; /* the call is made as this user and group */
	u32 sender_uid, sender_gid;
	u32 caller_pid; /* on the holder: the caller's PID in its job, or 0 */
	u32 result_flags; /* MSG_* of a received message */
	struct kpi_bytes cwd; /* where a relative path starts, or where a resolved one leads */
	struct kpi_socket_parts input, output;
	struct kpi_iter *data_to; /* if set, a proxy uses it instead of output.data.at */
};

/* Whether a proxy can stand for the socket that socket(2) creates. `type` has no flags. */
bool kpi_socket_is_forwarded(u32 family, u32 type, u32 protocol);

/* --- on the node that has the socket (net/socket_serve*.c) --- */
/*
 * Whether the call needs user memory, a descriptor table, or the job's root directory or cgroup.
 * The job's init process must then make it, and otherwise a kernel thread may.
 */
bool kpi_socket_needs_process(struct kpi_file *f, const struct kpi_socket_call *call);
/* Whether the receiver may learn the sender's PID, which should not be a kernel thread's. */
bool kpi_socket_reveals_pid(struct kpi_file *f, const struct kpi_socket_call *call);
/*
 * One attempt with the credentials of `caller`. It never waits for the socket's peer, and returns
 * -EAGAIN if the operation would. `f` is NULL for KPI_SOCKET_CREATE.
 */
s64 kpi_socket_step(struct kpi_file *f, const struct kpi_caller *caller,
		    struct kpi_socket_call *call);
/* SO_SNDTIMEO or SO_RCVTIMEO, or -1 if there is none. */
s64 kpi_socket_timeout_ms(struct kpi_file *f, bool of_send);
/* The address of the file of a Unix socket's peer, for comparison only, or 0. */
size_t kpi_socket_peer_identity(struct kpi_file *f);
void kpi_socket_step_fini(void);

/* --- leased TCP connections (net/socket_stream.c); kapi::net::stream describes them --- */
struct kpi_stream;
bool kpi_stream_is_suitable(struct kpi_file *f);
u32 kpi_stream_hash(struct kpi_file *f);
bool kpi_stream_peer_is_local(struct kpi_file *f);
u64 kpi_stream_file_refs(struct kpi_file *f);
struct kpi_stream *kpi_stream_new(struct kpi_file *f, u64 id, struct kpi_waitq *reader);
void kpi_stream_free(struct kpi_stream *stream);
void kpi_stream_mark(struct kpi_stream *stream);
bool kpi_stream_any_marked(void);
u64 kpi_stream_next_marked(void); /* 0 if there is none */
bool kpi_stream_queues(struct kpi_stream *stream, u32 *unread, u32 *room);
bool kpi_stream_peek(struct kpi_stream *stream, u32 offset, u8 *out, u32 len);
void kpi_stream_consume(struct kpi_stream *stream, u32 len);
void kpi_stream_send(struct kpi_stream *stream, const u8 *data, u32 len);
void kpi_stream_abort(struct kpi_stream *stream);
void kpi_stream_stop_preempting(void);

/* --- proxies (net/socket_proxy*.c, net/socket_syscall.c), created by kpi_proxy_new() --- */
s64 kapi_socket_call(void *ctx, struct kpi_socket_call *call);
/* Releases the remote socket, and waits until its holder has handled that. */
void kapi_socket_close(void *ctx);
/* Creates a socket on the home of the caller's job, and returns a proxy in the call's output. */
s64 kapi_socket_create(struct kpi_socket_call *call);

/* --- Unix socket pairs (net/socket_pair.c) --- */
struct kpi_pair_settings {
	u32 type, flags; /* SOCK_*, O_* */
	u32 shutdown, buffer_locks, send_buffer, receive_buffer;
	s64 send_timeout_ms, receive_timeout_ms; /* -1 for none */
	u32 owner, signal; /* F_SETOWN and F_SETSIG, or 0 */
};

struct kpi_pair_end {
	struct kpi_pair_settings settings;
	u64 peer; /* the address of the other end's file, only for comparison; 0 if closed */
	u32 creator, creator_uid, creator_gid; /* SO_PEERCRED */
	u32 unread_len; /* enough room for kpi_pair_unread() */
	u32 passed; /* the number of descriptors in the unread messages */
	/* Only kpi_pair_end_of() sets the rest. */
	u32 options; /* KPI_UNIX_* */
	u32 mode, uid, gid; /* of its inode, without the type */
	bool is_disconnected; /* a datagram socket that has noticed the close of its peer */
	bool has_idle_options; /* such as SO_LINGER, which only getsockopt(2) can show */
};

/* A descriptor in the unread message with this index. */
struct kpi_pair_passed {
	struct kpi_file *file;
	u32 message;
};

/* Finds out how this kernel keeps descriptors in messages. Needs a descriptor table. */
int kpi_pair_probe(void);
/*
 * Fails unless the file is an end of a socket pair that has no state besides this and its unread
 * data. PIDs are those that `viewer` sees.
 */
int kpi_pair_end_of(struct kpi_file *f, struct task_struct *viewer, struct kpi_pair_end *out);
/*
 * Copies the unread messages, each after its length as a u32. A stream is one message, unless it
 * includes descriptors.
 */
s64 kpi_pair_unread(struct kpi_file *f, u8 *out, size_t len);
/* Lists up to `room` descriptors of those messages, each with a reference. */
s64 kpi_pair_passed(struct kpi_file *f, struct kpi_pair_passed *out, size_t room);
size_t kpi_pair_passed_by_user(void); /* all that the caller's user has in flight */
int kpi_pair_create(u32 type, struct kpi_file **ends);
/* Sends a message from this end, regardless of its buffer size, with descriptors of the caller. */
int kpi_pair_send(struct kpi_file *f, const u8 *data, size_t len, const u32 *fds, size_t count);
void kpi_pair_close(struct kpi_file *f); /* takes the reference, and has its effects at once */
/* Sets the creator, the attributes of the inode and `is_disconnected`. */
int kpi_pair_adopt(struct kpi_file *f, const struct kpi_pair_end *end);
int kpi_pair_apply(struct kpi_file *f, const struct kpi_pair_settings *settings, u32 fd);
void kpi_pair_silence(struct kpi_file *f); /* clears O_ASYNC */

#endif
