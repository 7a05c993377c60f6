// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Single attempts at an operation on a socket, on behalf of a process on another node. */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/hash.h>
#include <linux/mman.h>
#include <linux/poll.h>
#include <net/af_unix.h>

#include "socket.h"
#include "../fs/internal.h"

/* Not MSG_ZEROCOPY or MSG_SPLICE_PAGES, which would keep referring to the request's buffer. */
#define SOCKET_SEND_FLAGS \
	(MSG_OOB | MSG_DONTROUTE | MSG_EOR | MSG_MORE | MSG_CONFIRM | MSG_FASTOPEN)
#define SOCKET_RECEIVE_FLAGS (MSG_OOB | MSG_PEEK | MSG_TRUNC | MSG_ERRQUEUE)
/* User memory for the kernel interfaces that accept nothing else: a header page and a value. */
#define SOCKET_SCRATCH_LEN (PAGE_SIZE + HOLON_SOCKET_VALUE_MAX)
#define SOCKET_CREDS_BITS 4
/* Each part of a peek reads all the earlier ones again, so a peek ends after this many bytes. */
#define SOCKET_PEEK_MAX (32 << 20)

struct socket *holon_real_socket(struct file *file)
{
	struct socket *sock = sock_from_file(file);

	/* A proxy has the family AF_UNSPEC. */
	if (!sock || !sock->sk ||
	    !kpi_socket_is_forwarded(sock->sk->sk_family, sock->type, sock->sk->sk_protocol))
		return NULL;
	return sock;
}

/* Sockets that their last remote user has closed, and that a worker has yet to release. */
static atomic_t socket_closing = ATOMIC_INIT(0);

void holon_socket_close_begin(void)
{
	atomic_inc(&socket_closing);
}

void holon_socket_close_finish(struct file *file)
{
	/* A pending signal keeps SO_LINGER from blocking a worker that all jobs share. */
	set_thread_flag(TIF_SIGPENDING);
	__fput_sync(file);
	clear_thread_flag(TIF_SIGPENDING);
	atomic_dec(&socket_closing);
}

/* Making credentials takes a search of all processes, so the recent ones are kept. */
static const struct cred *socket_creds[1 << SOCKET_CREDS_BITS];
static DEFINE_SPINLOCK(socket_creds_lock);

static const struct cred *socket_creds_get(const struct kpi_caller *caller)
{
	const struct cred **slot = &socket_creds[hash_32(caller->uid, SOCKET_CREDS_BITS)], *cred;
	struct user_struct *user = NULL;
	const struct cred *old;

	scoped_guard(spinlock, &socket_creds_lock)
		if (holon_creds_are_of(*slot, caller))
			return get_cred(*slot);
	cred = holon_creds_for(caller, &user);
	free_uid(user);
	if (IS_ERR(cred))
		return cred;
	scoped_guard(spinlock, &socket_creds_lock) {
		old = *slot;
		*slot = get_cred(cred);
	}
	put_cred(old);
	return cred;
}

void kpi_socket_step_fini(void)
{
	for (size_t i = 0; i < ARRAY_SIZE(socket_creds); i++)
		put_cred(xchg(&socket_creds[i], NULL));
}

s64 kpi_socket_timeout_ms(struct kpi_file *f, bool of_send)
{
	struct socket *sock = sock_from_file((struct file *)f);
	long timeout = MAX_SCHEDULE_TIMEOUT;

	if (sock && sock->sk)
		timeout = of_send ? sock_sndtimeo(sock->sk, false) : sock_rcvtimeo(sock->sk, false);
	return timeout == MAX_SCHEDULE_TIMEOUT ? -1 : jiffies64_to_msecs(min(timeout, INT_MAX));
}

bool kpi_socket_needs_process(struct kpi_file *f, const struct kpi_socket_call *call)
{
	struct socket *sock = f ? holon_real_socket((struct file *)f) : NULL;
	const bool is_unix = sock && sock->sk->sk_family == AF_UNIX;

	switch (call->action) {
	case KPI_SOCKET_CREATE:
	case KPI_SOCKET_GET_OPTION:
	case KPI_SOCKET_IOCTL:
		return true;
	/* Besides paths and descriptors, these record the caller's PID for the socket's peer. */
	case KPI_SOCKET_BIND:
	case KPI_SOCKET_CONNECT:
	case KPI_SOCKET_LISTEN:
		return is_unix;
	case KPI_SOCKET_SEND:
		return is_unix && (call->input.name.len || call->input.files_len);
	case KPI_SOCKET_RECEIVE:
		return is_unix && call->output.control.len;
	default:
		return false;
	}
}

static bool socket_wants_credentials(const struct sock *sk)
{
	/* A connection that has not been accepted yet may still ask for them. */
	return sk && (sk->sk_scm_credentials || sk->sk_scm_pidfd || !READ_ONCE(sk->sk_socket));
}

bool kpi_socket_reveals_pid(struct kpi_file *f, const struct kpi_socket_call *call)
{
	struct socket *sock = holon_real_socket((struct file *)f);

	if (!sock || sock->sk->sk_family != AF_UNIX || call->action != KPI_SOCKET_SEND)
		return false;
	if (sock->type != SOCK_STREAM || call->input.control.len)
		return true;
	guard(spinlock)(&unix_sk(sock->sk)->lock);
	return socket_wants_credentials(sock->sk) ||
	       socket_wants_credentials(unix_sk(sock->sk)->peer);
}

static int socket_create(const struct kpi_socket_call *call, struct kpi_socket_parts *output)
{
	struct socket *sock;
	struct file *file;
	int rc;

	if (!kpi_socket_is_forwarded(call->args[0], call->args[1], call->args[2]))
		return -EPROTONOSUPPORT;
	rc = sock_create(call->args[0], call->args[1], call->args[2], &sock);
	file = rc ? ERR_PTR(rc) : sock_alloc_file(sock, 0, NULL);
	if (IS_ERR(file))
		return PTR_ERR(file);
	output->files[output->files_len++] = (struct kpi_file *)file;
	return 0;
}

static int socket_name(struct socket *sock, int peer, struct kpi_bytes *name)
{
	int len = READ_ONCE(sock->ops)->getname(sock, (struct sockaddr *)name->at, peer);

	name->len = max(len, 0);
	return min(len, 0);
}

/* Datagram sockets and Unix listeners report a shutdown only to a call that would sleep. */
static bool socket_wait_is_over(struct socket *sock, const struct kpi_socket_call *call, int rc)
{
	return rc == -EAGAIN && call->may_wait && (READ_ONCE(sock->sk->sk_shutdown) & RCV_SHUTDOWN);
}

/* An error after the first part of a long transfer belongs to the program's next call. */
static bool socket_error_is_later(struct socket *sock, const struct kpi_socket_call *call)
{
	return call->args[1] && READ_ONCE(sock->sk->sk_err);
}

/*
 * Not kernel_accept(), which sets the new socket's operations last. Multipath TCP replaces them
 * when its client turns out to use plain TCP, and its own would then misread the socket.
 */
static int socket_accept(struct socket *sock, const struct kpi_socket_call *call,
			 struct kpi_socket_parts *output)
{
	struct proto_accept_arg arg = { .flags = O_NONBLOCK };
	const struct proto_ops *ops = READ_ONCE(sock->ops);
	struct socket *new;
	struct file *file;
	int rc = sock_create_lite(sock->sk->sk_family, sock->type, sock->sk->sk_protocol, &new);

	if (rc)
		return rc;
	__module_get(ops->owner);
	new->ops = ops;
	file = sock_alloc_file(new, 0, sock->sk->sk_prot_creator->name);
	if (IS_ERR(file))
		return PTR_ERR(file);
	rc = ops->accept(sock, new, &arg);
	if (rc < 0) {
		fput(file);
		return socket_wait_is_over(sock, call, rc) ? -EINVAL : rc;
	}
	/* With 2, this works even if the peer has reset the connection, as in accept(2). */
	socket_name(new, 2, &output->name);
	output->files[output->files_len++] = (struct kpi_file *)file;
	return 0;
}

static int socket_bind(struct socket *sock, const struct kpi_socket_call *call)
{
	const bool is_closing = atomic_read(&socket_closing);
	int rc = kernel_bind(sock, (void *)call->input.name.at, call->input.name.len);

	/* The program may have closed a socket with this address a moment ago. */
	return rc == -EADDRINUSE && is_closing ? -EAGAIN : rc;
}

static int socket_connect(struct socket *sock, const struct kpi_socket_call *call)
{
	int rc = kernel_connect(sock, (void *)call->input.name.at, call->input.name.len,
				O_NONBLOCK);

	/* The attempt that follows the handshake returns its result. */
	return call->may_wait && (rc == -EINPROGRESS || rc == -EALREADY) ? -EAGAIN : rc;
}

/* An option that is not listed becomes one that no protocol has, so that it fails in that way. */
static int socket_option_name(const struct kpi_socket_call *call)
{
	return holon_socket_option_allowed(call->args[0], call->args[1]) ? call->args[1] : -1;
}

static int socket_get_option(struct socket *sock, const struct kpi_socket_call *call,
			     u8 __user *scratch, struct kpi_bytes *value)
{
	int room = min(call->output.data.len, HOLON_SOCKET_VALUE_MAX), len, rc;

	if (put_user(room, (int __user *)scratch))
		return -ENOMEM;
	rc = do_sock_getsockopt(sock, false, call->args[0], socket_option_name(call),
				USER_SOCKPTR(scratch + PAGE_SIZE),
				USER_SOCKPTR(call->args[2] ? NULL : scratch));
	if (rc && rc != -ERANGE)
		return rc;
	if (get_user(len, (int __user *)scratch) || len < 0)
		return -ENOMEM;
	if (rc)
		return len ?: rc;
	value->len = min(len, room);
	return copy_from_user(value->at, scratch + PAGE_SIZE, value->len) ? -ENOMEM : 0;
}

/* Returns the length of the list, which is not copied if there is no room at all. */
static int socket_list_interfaces(struct file *file, u32 room, u8 __user *scratch,
				  struct kpi_bytes *list)
{
	struct ifconf header = { .ifc_len = min(room, HOLON_SOCKET_VALUE_MAX) };
	int rc;

	header.ifc_buf = room ? (char __user *)scratch + PAGE_SIZE : NULL;
	if (copy_to_user(scratch, &header, sizeof(header)))
		return -ENOMEM;
	rc = file->f_op->unlocked_ioctl(file, SIOCGIFCONF, (unsigned long)scratch);
	if (rc)
		return rc;
	if (copy_from_user(&header, scratch, sizeof(header)))
		return -ENOMEM;
	list->len = min3((u32)header.ifc_len, room, (u32)HOLON_SOCKET_VALUE_MAX);
	return copy_from_user(list->at, scratch + PAGE_SIZE, list->len) ? -ENOMEM : header.ifc_len;
}

static int socket_ioctl(struct file *file, const struct kpi_socket_call *call, u8 __user *scratch,
			struct kpi_bytes *result)
{
	const size_t len = holon_socket_ioctl_len(call->args[0]);
	int rc;

	if (call->args[0] == SIOCGIFCONF)
		return socket_list_interfaces(file, call->output.data.len, scratch, result);
	if (!len || call->input.data.len != len || call->output.data.len != len)
		return -EINVAL;
	if (copy_to_user(scratch, call->input.data.at, len))
		return -ENOMEM;
	rc = file->f_op->unlocked_ioctl(file, call->args[0], (unsigned long)scratch);
	if (rc)
		return rc == -ENOIOCTLCMD ? -ENOTTY : rc;
	result->len = len;
	return copy_from_user(result->at, scratch, len) ? -ENOMEM : 0;
}

/* The caller's node has rejected false IDs. Those that the attempt may not claim become its own. */
static void socket_put_credentials(struct holon_socket_credentials *to, const u8 *from)
{
	memcpy(to, from, sizeof(*to));
	to->header = (struct cmsghdr){ CMSG_LEN(sizeof(to->ids)), SOL_SOCKET, SCM_CREDENTIALS };
	if (!to->ids.pid || (current->flags & PF_KTHREAD) ||
	    !cap_raised(current_cap(), CAP_SYS_ADMIN))
		to->ids.pid = task_tgid_vnr(current);
	if (!cap_raised(current_cap(), CAP_SETUID))
		to->ids.uid = __kuid_val(current_uid());
	if (!cap_raised(current_cap(), CAP_SETGID))
		to->ids.gid = __kgid_val(current_gid());
}

/*
 * The control data is built here, because the peer's could name our descriptors. The kernel takes
 * the files of SCM_RIGHTS only from the caller's descriptor table.
 */
static int socket_send_unix(struct socket *sock, struct msghdr *msg,
			    const struct kpi_socket_parts *input)
{
	const size_t len = input->files_len * sizeof(int);
	struct cmsghdr *header __free(kfree) = NULL;
	int *fds, rc = 0;
	u32 count;

	if (!len && !input->control.len)
		return sock_sendmsg(sock, msg);
	if (input->control.len && input->control.len != sizeof(struct holon_socket_credentials))
		return -EINVAL;
	msg->msg_controllen = CMSG_SPACE(len) + input->control.len;
	header = kzalloc(msg->msg_controllen, GFP_KERNEL);
	if (!header)
		return -ENOMEM;
	if (input->control.len)
		socket_put_credentials((void *)header + CMSG_SPACE(len), input->control.at);
	*header = (struct cmsghdr){ CMSG_LEN(len), SOL_SOCKET, SCM_RIGHTS };
	fds = CMSG_DATA(header);
	for (count = 0; count < input->files_len && rc >= 0; count++)
		rc = fds[count] = kpi_file_install(input->files[count], O_CLOEXEC);
	msg->msg_control = header;
	rc = rc < 0 ? -ETOOMANYREFS : sock_sendmsg(sock, msg);
	while (count--)
		if (fds[count] >= 0)
			close_fd(fds[count]);
	return rc;
}

static int socket_send(struct socket *sock, const struct kpi_socket_call *call)
{
	const struct kpi_socket_parts *input = &call->input;
	struct kvec vec = { input->data.at, input->data.len };
	struct msghdr msg = {
		.msg_name = input->name.len ? input->name.at : NULL,
		.msg_namelen = input->name.len,
		.msg_flags = (call->args[0] & SOCKET_SEND_FLAGS) | MSG_DONTWAIT | MSG_NOSIGNAL,
	};
	void *control __free(kfree) = NULL;
	int rc;

	if (socket_error_is_later(sock, call))
		return 0;
	/* An earlier attempt has begun the handshake. */
	if ((msg.msg_flags & MSG_FASTOPEN) && call->may_wait && sock->state == SS_CONNECTING)
		msg.msg_flags &= ~MSG_FASTOPEN;
	/* The program would wait for a completion that never comes. */
	if ((call->args[0] & MSG_ZEROCOPY) && sock_flag(sock->sk, SOCK_ZEROCOPY))
		return -ENOBUFS;
	iov_iter_kvec(&msg.msg_iter, ITER_SOURCE, &vec, 1, vec.iov_len);
	if (sock->sk->sk_family == AF_UNIX)
		return socket_send_unix(sock, &msg, input);
	if (input->control.len) {
		control = kmemdup(input->control.at, input->control.len, GFP_KERNEL);
		if (!control)
			return -ENOMEM;
		msg.msg_control = control;
		msg.msg_controllen = input->control.len;
	}
	rc = sock_sendmsg(sock, &msg);
	return rc == -EINPROGRESS && call->may_wait ? -EAGAIN : rc;
}

/* Moves the descriptors that a received control message has installed into the output. */
static bool socket_take_fds(const struct cmsghdr *header, struct kpi_socket_parts *output)
{
	const size_t count = (header->cmsg_len - sizeof(*header)) / sizeof(int);
	const int *fds = CMSG_DATA(header);
	bool has_all = true;

	for (size_t i = 0; i < count; i++) {
		const bool is_wanted = header->cmsg_type == SCM_RIGHTS &&
				       output->files_len < KPI_SOCKET_FILES_MAX;
		struct file *file = is_wanted ? fget_raw(fds[i]) : NULL;

		if (file)
			output->files[output->files_len++] = (struct kpi_file *)file;
		has_all &= !!file;
		if (fds[i] >= 0)
			close_fd(fds[i]);
	}
	return has_all;
}

/* Splits the control data of a Unix socket into files and the rest. False if any is dropped. */
static bool socket_split_control(struct kpi_socket_parts *output)
{
	struct kpi_bytes *control = &output->control;
	u32 offset = 0, kept = 0;
	bool has_all = true;

	while (offset + sizeof(struct cmsghdr) <= control->len) {
		struct cmsghdr *header = (struct cmsghdr *)(control->at + offset);
		u32 len;

		if (header->cmsg_len < sizeof(*header) || header->cmsg_len > control->len - offset)
			break;
		len = min_t(u32, CMSG_ALIGN(header->cmsg_len), control->len - offset);
		if (header->cmsg_type == SCM_RIGHTS || header->cmsg_type == SCM_PIDFD) {
			has_all &= socket_take_fds(header, output);
		} else {
			memmove(control->at + kept, header, len);
			kept += len;
		}
		offset += len;
	}
	control->len = kept;
	return has_all;
}

/* A proxy of cluster version 8 leaves the wait for SO_RCVLOWAT or a full peek to this node. */
static bool socket_waits_for_proxy(struct socket *sock, const struct kpi_socket_call *call)
{
	return call->may_wait && sock->type == SOCK_STREAM && !call->args[2];
}

/*
 * Receives into `to` after passing over `skip` bytes, and sets its length to what was stored. Not
 * every protocol has SO_PEEK_OFF, so those bytes are read into a spare buffer.
 */
static int socket_receive_after(struct socket *sock, struct msghdr *msg, int flags, u32 skip,
				struct kvec *to)
{
	const u32 count = DIV_ROUND_UP(skip, KPI_SOCKET_DATA_MAX);
	struct kvec *parts __free(kvfree) = NULL;
	int len;

	if (skip) {
		parts = kvmalloc((count + 1) * sizeof(*parts) + KPI_SOCKET_DATA_MAX, GFP_KERNEL);
		if (!parts)
			return -ENOMEM;
		for (u32 i = 0, left = skip; i < count; left -= parts[i++].iov_len)
			parts[i] = (struct kvec){ parts + count + 1,
						  min(left, KPI_SOCKET_DATA_MAX) };
		parts[count] = *to;
	}
	iov_iter_kvec(&msg->msg_iter, ITER_DEST, parts ?: to, count + 1, skip + to->iov_len);
	len = sock_recvmsg(sock, msg, flags);
	to->iov_len -= min(to->iov_len, iov_iter_count(&msg->msg_iter));
	return len < 0 ? len : max_t(int, len - skip, 0);
}

static int socket_receive(struct socket *sock, struct kpi_socket_call *call, u8 __user *scratch,
			  struct kpi_socket_parts *output)
{
	const bool is_stream = sock->type == SOCK_STREAM, is_unix = sock->sk->sk_family == AF_UNIX;
	const u32 room = call->output.control.len, done = call->args[1];
	const u32 low_water = READ_ONCE(sock->sk->sk_rcvlowat);
	struct kvec vec = { output->data.at, call->output.data.len };
	struct msghdr msg = { .msg_name = output->name.at, .msg_controllen = room };
	int flags = (call->args[0] & SOCKET_RECEIVE_FLAGS) | MSG_DONTWAIT, len;
	/* With SO_PEEK_OFF, the socket itself keeps the position. */
	const bool rereads = is_stream && (flags & MSG_PEEK) &&
			     READ_ONCE(sock->sk->sk_peek_off) < 0;
	const bool may_grow = rereads && call->may_wait &&
			      !(vfs_poll(sock->file, NULL) & (EPOLLRDHUP | EPOLLERR | EPOLLPRI));

	if (rereads ? done > SOCKET_PEEK_MAX : socket_error_is_later(sock, call))
		return 0;
	if (socket_waits_for_proxy(sock, call) && low_water > 1 &&
	    !(vfs_poll(sock->file, NULL) & (EPOLLIN | EPOLLERR | EPOLLHUP)))
		return -EAGAIN;
	if (scratch) {
		msg.msg_control_user = scratch;
		msg.msg_control_is_user = true;
		msg.msg_flags = MSG_CMSG_CLOEXEC;
	} else if (room) {
		msg.msg_control = output->control.at;
	}
	/* The proxy needs the full length of a datagram, to tell whose buffer was too short. */
	len = socket_receive_after(sock, &msg, is_stream ? flags : flags | MSG_TRUNC,
				   rereads ? done : 0, &vec);
	if (len < 0)
		return socket_wait_is_over(sock, call, len) ? 0 : len;
	call->result_flags = msg.msg_flags & ~MSG_CMSG_CLOEXEC;
	if (is_stream && done + len < low_water)
		call->result_flags |= MSG_WAITALL;
	output->name.len = msg.msg_namelen;
	output->data.len = vec.iov_len;
	output->control.len = room - msg.msg_controllen;
	if (scratch && copy_from_user(output->control.at, scratch, output->control.len))
		return -ENOMEM;
	if (is_unix && !socket_split_control(output))
		call->result_flags |= MSG_CTRUNC;
	/* A peek consumes nothing, so it can be repeated until there is more. */
	if (may_grow && !is_unix && len < call->output.data.len &&
	    (socket_waits_for_proxy(sock, call) ? call->args[0] & MSG_WAITALL : done && !len))
		return -EAGAIN;
	return len;
}

static int socket_flush(struct socket *sock)
{
	const struct proto_ops *ops = READ_ONCE(sock->ops);

	if (ops->splice_eof)
		ops->splice_eof(sock);
	return 0;
}

static int socket_set_attributes(struct file *file, const s32 *args)
{
	struct iattr attr = {
		.ia_valid = ATTR_CTIME | (args[0] == -1 ? 0 : ATTR_MODE) |
			    (args[1] == -1 ? 0 : ATTR_UID) | (args[2] == -1 ? 0 : ATTR_GID),
		.ia_mode = S_IFSOCK | (args[0] & S_IALLUGO),
		.ia_uid = KUIDT_INIT(args[1]),
		.ia_gid = KGIDT_INIT(args[2]),
	};
	int rc;

	inode_lock(file_inode(file));
	rc = notify_change(file_mnt_idmap(file), file->f_path.dentry, &attr, NULL);
	inode_unlock(file_inode(file));
	return rc;
}

static s64 socket_dispatch(struct socket *sock, struct kpi_socket_call *call, u8 __user *scratch,
			   struct kpi_socket_parts *output)
{
	const struct kpi_bytes *data = &call->input.data;

	switch (call->action) {
	case KPI_SOCKET_CREATE:
		return socket_create(call, output);
	case KPI_SOCKET_BIND:
		return socket_bind(sock, call);
	case KPI_SOCKET_CONNECT:
		return socket_connect(sock, call);
	case KPI_SOCKET_LISTEN:
		return kernel_listen(sock, min_t(u32, call->args[0], READ_ONCE(
			sock_net(sock->sk)->core.sysctl_somaxconn)));
	case KPI_SOCKET_ACCEPT:
		return socket_accept(sock, call, output);
	case KPI_SOCKET_NAME:
		return socket_name(sock, !!call->args[0], &output->name);
	case KPI_SOCKET_SHUTDOWN:
		return kernel_sock_shutdown(sock, call->args[0]);
	case KPI_SOCKET_SET_OPTION:
		return do_sock_setsockopt(sock, false, call->args[0], socket_option_name(call),
					  KERNEL_SOCKPTR(data->at), data->len);
	case KPI_SOCKET_GET_OPTION:
		return socket_get_option(sock, call, scratch, &output->data);
	case KPI_SOCKET_IOCTL:
		return socket_ioctl(sock->file, call, scratch, &output->data);
	case KPI_SOCKET_SEND:
		return socket_send(sock, call);
	case KPI_SOCKET_RECEIVE:
		return socket_receive(sock, call, scratch, output);
	case KPI_SOCKET_FLUSH:
		return socket_flush(sock);
	case KPI_SOCKET_SET_ATTRIBUTES:
		return socket_set_attributes(sock->file, call->args);
	default:
		return -EINVAL;
	}
}

static s64 socket_with_scratch(struct socket *sock, struct kpi_socket_call *call,
			       struct kpi_socket_parts *output)
{
	unsigned long scratch = vm_mmap(NULL, 0, SOCKET_SCRATCH_LEN, PROT_READ | PROT_WRITE,
					MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, 0);
	s64 rc;

	if (IS_ERR_VALUE(scratch))
		return -ENOMEM;
	rc = socket_dispatch(sock, call, (u8 __user *)scratch, output);
	vm_munmap(scratch, SOCKET_SCRATCH_LEN);
	return rc;
}

/* The function for a call in which the protocol looks up a path, and otherwise NULL. */
static holon_socket_attempt *socket_path_user(struct socket *sock,
					      const struct kpi_socket_call *call)
{
	if (!sock || sock->sk->sk_family != AF_UNIX || !holon_socket_path_len(&call->input.name))
		return NULL;
	switch (call->action) {
	case KPI_SOCKET_BIND:
		return socket_bind;
	case KPI_SOCKET_CONNECT:
		return socket_connect;
	case KPI_SOCKET_SEND:
		return sock->type == SOCK_DGRAM ? socket_send : NULL;
	default:
		return NULL;
	}
}

static bool socket_call_is_valid(const struct kpi_socket_call *call)
{
	return call->input.name.len <= KPI_SOCKET_NAME_MAX &&
	       call->input.files_len <= KPI_SOCKET_FILES_MAX &&
	       call->output.name.len >= KPI_SOCKET_NAME_MAX &&
	       call->output.control.len <= KPI_SOCKET_CONTROL_MAX &&
	       call->output.files_len >= KPI_SOCKET_FILES_MAX;
}

s64 kpi_socket_step(struct kpi_file *f, const struct kpi_caller *caller,
		    struct kpi_socket_call *call)
{
	const bool in_process = kpi_socket_needs_process(f, call);
	struct socket *sock = f ? holon_real_socket((struct file *)f) : NULL;
	holon_socket_attempt *path_user = socket_path_user(sock, call);
	struct kpi_socket_parts output = call->output;
	const struct cred *cred, *own;
	s64 rc;

	if (!socket_call_is_valid(call) || !sock != (call->action == KPI_SOCKET_CREATE))
		return -EINVAL;
	if (in_process && (current->flags & (PF_KTHREAD | PF_EXITING)))
		return -ESRCH;
	output.name.len = output.control.len = output.data.len = output.files_len = 0;
	cred = socket_creds_get(caller);
	if (IS_ERR(cred))
		return PTR_ERR(cred);
	own = override_creds(cred);
	if (call->action == KPI_SOCKET_GET_OPTION || call->action == KPI_SOCKET_IOCTL ||
	    (call->action == KPI_SOCKET_RECEIVE && in_process))
		rc = socket_with_scratch(sock, call, &output);
	else if (path_user)
		rc = holon_socket_path_serve(sock, call, caller->umask & S_IRWXUGO, path_user);
	else
		rc = socket_dispatch(sock, call, NULL, &output);
	put_cred(revert_creds(own));
	call->output = output;
	/* Task work for the init process counts as a signal. */
	return rc == -ERESTARTSYS || rc == -EINTR ? -EAGAIN : rc;
}
