// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* sendmsg(2) and recvmsg(2) on a proxy socket, with control messages. */
#include <linux/file.h>
#include <linux/sched/signal.h>
#include <net/scm.h>

#include "../task/job_namespaces.h"
#include "socket_proxy.h"

/* The buffers of one sendmsg(2) or recvmsg(2). */
struct proxy_message {
	struct kpi_socket_call call;
	u32 control_room;
	struct kpi_file *files[KPI_SOCKET_FILES_MAX];
	u8 control[KPI_SOCKET_CONTROL_MAX] __aligned(sizeof(long));
	u8 data[];
};

static struct proxy_message *proxy_message_new(size_t len)
{
	struct proxy_message *message;

	return kvmalloc(sizeof(*message) + min(len, KPI_SOCKET_DATA_MAX), GFP_KERNEL);
}

static void proxy_put_files(struct kpi_socket_parts *parts)
{
	while (parts->files_len)
		fput((struct file *)parts->files[--parts->files_len]);
}

/* Only this node knows the caller's PID and all of its IDs, so it checks SCM_CREDENTIALS. */
static int proxy_take_credentials(struct socket *sock, struct cmsghdr *header,
				  struct proxy_message *message)
{
	struct msghdr alone = { .msg_control = header, .msg_controllen = header->cmsg_len };
	struct holon_socket_credentials *out = (void *)message->control;
	struct scm_cookie checked = {};
	int rc = __scm_send(sock, &alone, &checked);

	if (rc)
		return rc;
	memset(out, 0, sizeof(*out));
	out->header = *header;
	if (checked.pid != task_tgid(current) && holon_in_job(current))
		out->ids.pid = pid_vnr(checked.pid);
	out->ids.uid = message->call.sender_uid = __kuid_val(checked.creds.uid);
	out->ids.gid = message->call.sender_gid = __kgid_val(checked.creds.gid);
	message->call.input.control = (struct kpi_bytes){ message->control, sizeof(*out) };
	scm_destroy(&checked);
	return 0;
}

/* Collects the sender and the files of a message on a Unix socket. */
static int proxy_take_control(struct socket *sock, struct msghdr *msg,
			      struct proxy_message *message)
{
	struct kpi_socket_parts *input = &message->call.input;
	struct cmsghdr *header;

	/* A receiver sees the real IDs, but an address has to be looked up with the usual ones. */
	message->call.has_sender = !msg->msg_namelen;
	message->call.sender_uid = __kuid_val(current_uid());
	message->call.sender_gid = __kgid_val(current_gid());
	for_each_cmsghdr(header, msg) {
		const int *fds = CMSG_DATA(header);

		if (!CMSG_OK(msg, header))
			return -EINVAL;
		if (header->cmsg_level != SOL_SOCKET)
			continue;
		if (header->cmsg_type == SCM_CREDENTIALS) {
			int rc = proxy_take_credentials(sock, header, message);

			if (rc)
				return rc;
			continue;
		}
		if (header->cmsg_type != SCM_RIGHTS)
			return -EINVAL;
		for (size_t i = 0; CMSG_LEN((i + 1) * sizeof(int)) <= header->cmsg_len; i++) {
			struct file *file;

			if (input->files_len == KPI_SOCKET_FILES_MAX)
				return kapi_syscall_socket_limit(-ETOOMANYREFS);
			file = fget_raw(fds[i]);
			if (!file)
				return -EBADF;
			input->files[input->files_len++] = (struct kpi_file *)file;
		}
	}
	return 0;
}

/* The address and the files go with the first part of a stream's data. */
static int proxy_send_parts(struct socket *sock, struct msghdr *msg, struct proxy_message *message)
{
	struct kpi_socket_call *call = &message->call;
	int done = 0, part, rc;

	do {
		part = min(msg_data_left(msg), KPI_SOCKET_DATA_MAX);
		if (!copy_from_iter_full(message->data, part, &msg->msg_iter))
			return done ?: -EFAULT;
		call->input.data = (struct kpi_bytes){ message->data, part };
		rc = msg->msg_name && msg->msg_namelen && !done ?
			     holon_proxy_call_to(sock, call, msg->msg_name, msg->msg_namelen) :
			     holon_proxy_call(sock, call);
		rc = min(rc, part);
		iov_iter_revert(&msg->msg_iter, part - max(rc, 0));
		if (rc < 0)
			return done ?: rc;
		done += rc;
		proxy_put_files(&call->input);
		call->input.name = (struct kpi_bytes){};
		call->args[0] &= ~MSG_FASTOPEN;
		call->args[1] = true;
	} while (rc == part && msg_data_left(msg));
	return done;
}

/* Has the holder treat the first request of a continued transfer as a later part. */
static void proxy_note_continuation(struct kpi_socket_call *call)
{
	call->args[1] = !!(call->args[0] & HOLON_MSG_CONTINUES);
	call->args[0] &= ~HOLON_MSG_CONTINUES;
}

int holon_proxy_sendmsg(struct socket *sock, struct msghdr *msg, size_t len)
{
	struct proxy_message *message __free(kvfree) = NULL;
	struct kpi_socket_parts *input;
	int rc = 0;

	if (sock->type != SOCK_STREAM && len > KPI_SOCKET_DATA_MAX)
		return kapi_syscall_socket_limit(-EMSGSIZE);
	message = proxy_message_new(len);
	if (!message)
		return -ENOMEM;
	message->call = (struct kpi_socket_call){ .action = KPI_SOCKET_SEND,
						  .args = { msg->msg_flags },
						  .may_wait = !(msg->msg_flags & MSG_DONTWAIT),
						  .input.files = message->files };
	proxy_note_continuation(&message->call);
	input = &message->call.input;
	if (proxy_of(sock)->family == AF_UNIX)
		rc = proxy_take_control(sock, msg, message);
	else if (msg->msg_controllen > KPI_SOCKET_CONTROL_MAX)
		rc = kapi_syscall_socket_limit(-ENOBUFS);
	else if (msg->msg_controllen)
		input->control = (struct kpi_bytes){ msg->msg_control, msg->msg_controllen };
	rc = rc ?: proxy_send_parts(sock, msg, message);
	/* Some kinds of file cannot be passed to another node, and the holder refuses zero-copy. */
	if ((rc == -EOPNOTSUPP && input->files_len) ||
	    (rc == -ENOBUFS && (msg->msg_flags & MSG_ZEROCOPY)))
		rc = kapi_syscall_socket_limit(rc);
	proxy_put_files(input);
	if (rc == -EPIPE && sock->type == SOCK_STREAM && !(msg->msg_flags & MSG_NOSIGNAL))
		send_sig(SIGPIPE, current, 0);
	return rc;
}

/* As scm_detach_fds(), whose arguments differ between kernel versions. */
static void proxy_put_rights(struct msghdr *msg, const struct kpi_socket_parts *output)
{
	const unsigned int flags = msg->msg_flags & MSG_CMSG_CLOEXEC ? O_CLOEXEC : 0;
	struct cmsghdr __user *to = msg->msg_control_user;
	struct cmsghdr header = { .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS };
	int __user *fds = CMSG_USER_DATA(to);
	size_t count = 0, len;

	while (count < output->files_len &&
	       CMSG_LEN((count + 1) * sizeof(int)) <= msg->msg_controllen &&
	       receive_fd((struct file *)output->files[count], fds + count, flags) >= 0)
		count++;
	if (count < output->files_len)
		msg->msg_flags |= MSG_CTRUNC;
	header.cmsg_len = CMSG_LEN(count * sizeof(int));
	if (!count || copy_to_user(to, &header, sizeof(header)))
		return;
	len = min(CMSG_SPACE(count * sizeof(int)), msg->msg_controllen);
	msg->msg_control_user += len;
	msg->msg_controllen -= len;
}

static void proxy_put_control(struct msghdr *msg, const struct kpi_socket_parts *output)
{
	struct msghdr got = { .msg_control = output->control.at,
			      .msg_controllen = output->control.len };
	struct cmsghdr *header;

	for_each_cmsghdr(header, &got) {
		if (!CMSG_OK(&got, header))
			break;
		put_cmsg(msg, header->cmsg_level, header->cmsg_type,
			 header->cmsg_len - sizeof(*header), CMSG_DATA(header));
	}
	if (output->files_len)
		proxy_put_rights(msg, output);
}

/* Receives one message or one part of a stream. `is_last` is set if it has passed files. */
static int proxy_receive_part(struct socket *sock, struct msghdr *msg, size_t wanted,
			      struct proxy_message *message, bool *is_last)
{
	struct kpi_socket_call *call = &message->call;
	struct kpi_socket_parts *output = &call->output;
	int rc;

	*output = (struct kpi_socket_parts){
		.name = { msg->msg_name, msg->msg_name ? KPI_SOCKET_NAME_MAX : 0 },
		.control = { message->control, message->control_room },
		.data = { NULL, min(wanted, KPI_SOCKET_DATA_MAX) },
		.files = message->files,
		.files_len = message->control_room ? KPI_SOCKET_FILES_MAX : 0,
	};
	rc = holon_proxy_call(sock, call);
	/* A check has failed, or the holder has cluster version 8 and cannot make it. */
	if ((rc == -EREMOTE || rc == -EOPNOTSUPP) && call->args[2] != KPI_SOCKET_REPEATS) {
		call->args[2] = KPI_SOCKET_REPEATS;
		rc = kapi_syscall_socket_limit(0) ?: holon_proxy_call(sock, call);
	}
	if (rc < 0)
		return rc;
	*is_last = output->files_len;
	/* Credentials and timestamps are reported once for each call. */
	if (call->args[1])
		output->control.len = 0;
	msg->msg_flags |= call->result_flags & (MSG_OOB | MSG_EOR | MSG_TRUNC | MSG_CTRUNC |
						MSG_ERRQUEUE);
	msg->msg_namelen = output->name.len;
	proxy_put_control(msg, output);
	proxy_put_files(output);
	if (sock->type == SOCK_STREAM)
		return min_t(size_t, rc, wanted);
	/* The program's buffer would have held more of the datagram than one reply can. */
	if (rc > KPI_SOCKET_DATA_MAX && wanted > KPI_SOCKET_DATA_MAX)
		return -EMSGSIZE;
	return call->args[0] & MSG_TRUNC ? rc : output->data.len;
}

/* The limits of a reply for which the caller would return home. */
static s32 proxy_receive_checks(struct socket *sock, size_t len, int flags, u32 control_room)
{
	s32 checks = 0;

	if (sock->type != SOCK_STREAM && len > KPI_SOCKET_DATA_MAX)
		checks |= KPI_SOCKET_CHECK_LENGTH;
	if (proxy_of(sock)->family == AF_UNIX && control_room)
		checks |= KPI_SOCKET_CHECK_CONTROL;
	/* The holder checks by peeking, and the error queue ignores MSG_PEEK. */
	return checks && !(flags & (MSG_ERRQUEUE | MSG_OOB)) && kpi_syscall_guarded() ? checks : 0;
}

/*
 * A stream is read until the buffer is full or the socket is empty, even if that takes several
 * requests. Programs with edge-triggered epoll take a short read to mean that nothing is left.
 */
int holon_proxy_recvmsg(struct socket *sock, struct msghdr *msg, size_t len, int flags)
{
	struct proxy_message *message __free(kvfree) = proxy_message_new(0);
	const bool is_single = sock->type != SOCK_STREAM || (flags & (MSG_OOB | MSG_ERRQUEUE));
	const bool waits_once = proxy_of(sock)->family == AF_UNIX && (flags & MSG_PEEK);
	bool is_last;
	int done = 0, rc;

	if (!message)
		return -ENOMEM;
	message->call = (struct kpi_socket_call){
		.action = KPI_SOCKET_RECEIVE,
		.args = { flags, 0, KPI_SOCKET_REPEATS },
		.data_to = (struct kpi_iter *)&msg->msg_iter,
		.may_wait = !(flags & (MSG_DONTWAIT | MSG_ERRQUEUE)) &&
			    !(sock->type == SOCK_STREAM && (flags & MSG_OOB)),
	};
	proxy_note_continuation(&message->call);
	message->control_room = 0;
	if (msg->msg_control_is_user && msg->msg_control_user &&
	    !(msg->msg_flags & MSG_CMSG_COMPAT))
		message->control_room = min(msg->msg_controllen, KPI_SOCKET_CONTROL_MAX);
	message->call.args[2] |= proxy_receive_checks(sock, len, flags, message->control_room);
	do {
		rc = proxy_receive_part(sock, msg, len - done, message, &is_last);
		if (rc <= 0 || is_single)
			return done ?: rc;
		done += rc;
		message->call.args[1] = done;
		/* The result has this flag while SO_RCVLOWAT has not been reached. */
		if (waits_once || !((flags | message->call.result_flags) & MSG_WAITALL))
			message->call.may_wait = false;
	} while (done < len && !is_last && (rc == KPI_SOCKET_DATA_MAX || message->call.may_wait));
	return done;
}
