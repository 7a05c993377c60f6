// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Serves sendmsg(2) and recvmsg(2), with control messages, for the proxies of other nodes. */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/poll.h>

#include "socket.h"

/* Not MSG_ZEROCOPY or MSG_SPLICE_PAGES, which would keep referring to the request's buffer. */
#define SOCKET_SEND_FLAGS \
	(MSG_OOB | MSG_DONTROUTE | MSG_EOR | MSG_MORE | MSG_CONFIRM | MSG_FASTOPEN)
#define SOCKET_RECEIVE_FLAGS (MSG_OOB | MSG_PEEK | MSG_TRUNC | MSG_ERRQUEUE)
/* Each part of a peek reads all the earlier ones again, so a peek ends after this many bytes. */
#define SOCKET_PEEK_MAX (32 << 20)

/* Datagram sockets and Unix listeners report a shutdown only to a call that would sleep. */
bool holon_socket_wait_is_over(struct socket *sock, const struct kpi_socket_call *call, int rc)
{
	return rc == -EAGAIN && call->may_wait && (READ_ONCE(sock->sk->sk_shutdown) & RCV_SHUTDOWN);
}

/* An error after the first part of a long transfer belongs to the program's next call. */
static bool socket_error_is_later(struct socket *sock, const struct kpi_socket_call *call)
{
	return call->args[1] && READ_ONCE(sock->sk->sk_err);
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

/*
 * Sends with the caller's PID in place of the init's, or returns -ESRCH. Claiming a PID takes
 * CAP_SYS_ADMIN, which would also lift the limit on descriptors in flight.
 */
static noinline int socket_send_as_caller(struct socket *sock, struct msghdr *msg,
					  const struct kpi_socket_call *call)
{
	struct pid *pid = holon_socket_caller_pid(call);
	struct holon_socket_credentials claim = {
		.ids = { 0, __kuid_val(current_uid()), __kgid_val(current_gid()) }
	};
	struct kpi_socket_parts input = call->input;
	const struct cred *own;
	struct cred *raised;
	int rc;

	if (!pid)
		return -ESRCH;
	put_pid(pid);
	if (input.control.len == sizeof(claim))
		memcpy(&claim, input.control.at, sizeof(claim));
	else if (input.control.len)
		return -EINVAL;
	if (claim.ids.pid ||
	    (input.files_len && READ_ONCE(current_user()->unix_inflight) > rlimit(RLIMIT_NOFILE)))
		return -ESRCH;
	raised = prepare_creds();
	if (!raised)
		return -ENOMEM;
	cap_raise(raised->cap_effective, CAP_SYS_ADMIN);
	claim.ids.pid = call->caller_pid;
	input.control = (struct kpi_bytes){ (u8 *)&claim, sizeof(claim) };
	own = override_creds(raised);
	rc = socket_send_unix(sock, msg, &input);
	put_cred(revert_creds(own));
	msg->msg_control = NULL;
	msg->msg_controllen = 0;
	return rc;
}

int holon_socket_send(struct socket *sock, const struct kpi_socket_call *call)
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
	if (sock->sk->sk_family == AF_UNIX) {
		rc = socket_send_as_caller(sock, &msg, call);
		return rc == -ESRCH ? socket_send_unix(sock, &msg, input) : rc;
	}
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

static int socket_receive_once(struct socket *sock, struct kpi_socket_call *call,
			       u8 __user *scratch, struct kpi_socket_parts *output)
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
		return holon_socket_wait_is_over(sock, call, len) ? 0 : len;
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

/* As pass() in remote_fd/socket/rights.rs decides. */
static noinline bool socket_can_pass(struct kpi_file *file)
{
	struct kpi_tfile_info traits;
	struct kpi_file_info info;

	kpi_file_info(file, &info);
	kpi_tfile_info(file, &traits);
	return info.can_serve && !traits.by_program;
}

/* Peeks at what the call would receive. Returns its length, or -EREMOTE if a check fails. */
static noinline int socket_check_next(struct socket *sock, const struct kpi_socket_call *call,
				      u8 __user *scratch, struct kpi_socket_parts *output)
{
	struct kpi_socket_call peek = *call;
	bool is_whole = true;
	int len;

	/* The peek would see a later message, and advance the program's offset. */
	if (READ_ONCE(sock->sk->sk_peek_off) >= 0)
		return -EREMOTE;
	if (!(call->args[0] & MSG_PEEK))
		peek.args[1] = 0;
	peek.args[0] |= MSG_PEEK;
	len = socket_receive_once(sock, &peek, scratch, output);
	if (call->args[2] & KPI_SOCKET_CHECK_LENGTH)
		is_whole &= !(peek.result_flags & MSG_TRUNC);
	if (call->args[2] & KPI_SOCKET_CHECK_CONTROL)
		is_whole &= !(peek.result_flags & MSG_CTRUNC);
	while (output->files_len) {
		struct kpi_file *file = output->files[--output->files_len];

		/* The owner of the array releases every entry that is not NULL. */
		output->files[output->files_len] = NULL;
		is_whole &= socket_can_pass(file);
		kpi_file_put(file);
	}
	output->name.len = output->control.len = output->data.len = 0;
	return is_whole ? len : -EREMOTE;
}

int holon_socket_receive(struct socket *sock, struct kpi_socket_call *call, u8 __user *scratch,
			 struct kpi_socket_parts *output)
{
	if ((call->args[2] & (KPI_SOCKET_CHECK_LENGTH | KPI_SOCKET_CHECK_CONTROL)) &&
	    !socket_error_is_later(sock, call)) {
		const int len = socket_check_next(sock, call, scratch, output);

		if (len < 0)
			return len;
		/* Data that has arrived since the peek may bring descriptors. */
		if (len && sock->type == SOCK_STREAM)
			call->output.data.len = min_t(u32, call->output.data.len, len);
	}
	return socket_receive_once(sock, call, scratch, output);
}
