// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Proxies for the sockets of other nodes. The socket system calls accept only a real struct socket,
 * so a proxy is one, with protocol operations of its own.
 *
 * Its family is AF_UNSPEC whatever it stands for. Security modules, BPF and the garbage collector
 * of Unix sockets cast a socket to a larger structure by its family.
 */
#include <linux/file.h>
#include <linux/netdevice.h>
#include <linux/sched/signal.h>
#include <linux/seq_file.h>
#include <linux/splice.h>
#include <net/scm.h>

#include "../task/job_namespaces.h"
#include "socket.h"
#include "../task/syscall_guard.h"

struct proxy_sock {
	struct sock sk;
	void *ctx;
	int family;
	const struct inode_operations *sockfs_ops;
	/* Its address cannot be bound again until the other node has closed it. */
	bool may_be_bound;
	/* The peer's address, for accept(2). */
	u32 accepted_len;
	u8 accepted[KPI_SOCKET_NAME_MAX];
};

static struct proto proxy_proto = {
	.name = "HOLON",
	.owner = THIS_MODULE,
	.obj_size = sizeof(struct proxy_sock),
};

static const struct proto_ops proxy_ops;

static struct proxy_sock *proxy_of(const struct socket *sock)
{
	return container_of(sock->sk, struct proxy_sock, sk);
}

void *holon_proxy_socket_ctx(struct file *file)
{
	struct socket *sock = sock_from_file(file);

	return sock && READ_ONCE(sock->ops) == &proxy_ops && sock->sk ? proxy_of(sock)->ctx : NULL;
}

int holon_proxy_socket_family(struct file *file)
{
	return holon_proxy_socket_ctx(file) ? proxy_of(sock_from_file(file))->family : AF_UNSPEC;
}

static s64 proxy_call(struct socket *sock, struct kpi_socket_call *call)
{
	return kapi_socket_call(proxy_of(sock)->ctx, call);
}

/* The real inode decides the mode of a bound path, and the owner that routing rules see. */
static int proxy_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	struct socket *sock = SOCKET_I(d_inode(dentry));
	struct kpi_socket_call call = {
		.action = KPI_SOCKET_SET_ATTRIBUTES,
		.args = { attr->ia_valid & ATTR_MODE ? attr->ia_mode & S_IALLUGO : -1,
			  attr->ia_valid & ATTR_UID ? __kuid_val(attr->ia_uid) : -1,
			  attr->ia_valid & ATTR_GID ? __kgid_val(attr->ia_gid) : -1 },
	};
	int rc = setattr_prepare(idmap, dentry, attr);

	if (!rc && (attr->ia_valid & (ATTR_MODE | ATTR_UID | ATTR_GID)))
		rc = proxy_call(sock, &call);
	return rc < 0 ? rc : proxy_of(sock)->sockfs_ops->setattr(idmap, dentry, attr);
}

static struct inode_operations proxy_inode_ops = { .setattr = proxy_setattr };

/* Takes `ctx` over on success. */
static int proxy_attach(struct socket *sock, void *ctx, int family, u64 ino)
{
	/* getsockopt(2) never calls the protocol for SOL_SOCKET, so a proxy needs the hook. */
	int rc = holon_syscall_hook_get();
	struct sock *sk;

	if (rc)
		return rc;
	sk = sk_alloc(&init_net, AF_UNSPEC, GFP_KERNEL_ACCOUNT, &proxy_proto, 0);
	if (!sk) {
		holon_syscall_hook_put();
		return -ENOMEM;
	}
	SOCK_INODE(sock)->i_ino = ino;
	sock_init_data(sock, sk);
	set_bit(SOCK_CUSTOM_SOCKOPT, &sock->flags);
	proxy_of(sock)->ctx = ctx;
	proxy_of(sock)->family = family;
	proxy_of(sock)->sockfs_ops = SOCK_INODE(sock)->i_op;
	WRITE_ONCE(proxy_inode_ops.listxattr, SOCK_INODE(sock)->i_op->listxattr);
	SOCK_INODE(sock)->i_op = &proxy_inode_ops;
	return 0;
}

int holon_proxy_socket_new(void *ctx, const struct kpi_file_info *info, u32 flags,
			   struct kpi_file **out)
{
	struct socket *sock;
	struct file *file;
	int rc = sock_create_lite(AF_UNSPEC, HOLON_SOCKET_TYPE(info->rdev), 0, &sock);

	if (rc) {
		kapi_rfile_release(ctx);
		return rc;
	}
	SOCK_INODE(sock)->i_mode = S_IFSOCK | (info->mode & S_IALLUGO);
	SOCK_INODE(sock)->i_uid = make_kuid(&init_user_ns, info->uid);
	SOCK_INODE(sock)->i_gid = make_kgid(&init_user_ns, info->gid);
	rc = proxy_attach(sock, ctx, HOLON_SOCKET_FAMILY(info->rdev), info->ino);
	if (rc) {
		sock_release(sock);
		kapi_rfile_release(ctx);
		return rc;
	}
	proxy_of(sock)->may_be_bound = info->size;
	__module_get(THIS_MODULE);
	sock->ops = &proxy_ops;
	file = sock_alloc_file(sock, flags, NULL);
	if (!IS_ERR(file))
		file->f_flags |= flags & FASYNC;
	*out = (struct kpi_file *)file;
	return PTR_ERR_OR_ZERO(file);
}

static int proxy_release(struct socket *sock)
{
	struct proxy_sock *proxy;

	if (!sock->sk)
		return 0;
	proxy = proxy_of(sock);
	/* An O_PATH descriptor can keep the inode. Its lock is held, as in proxy_setattr(). */
	WRITE_ONCE(SOCK_INODE(sock)->i_op, proxy->sockfs_ops);
	/* A kernel thread could not be killed while it waits, and no program waits for it. */
	if (proxy->ctx && proxy->may_be_bound && !(current->flags & PF_KTHREAD))
		kapi_socket_close(proxy->ctx);
	if (proxy->ctx)
		kapi_rfile_release(proxy->ctx);
	holon_syscall_hook_put();
	sock_orphan(&proxy->sk);
	sock_put(&proxy->sk);
	return 0;
}

/* Makes a call that names an address. */
static s64 proxy_call_to(struct socket *sock, struct kpi_socket_call *call, void *name, int len)
{
	if (len < 0 || len > KPI_SOCKET_NAME_MAX)
		return -EINVAL;
	/* The other node knows nothing of the caller's sandbox, so it must not become a way out. */
	if (!holon_socket_caller_is_plain(proxy_of(sock)->family))
		return -EACCES;
	call->input.name = (struct kpi_bytes){ name, len };
	if (proxy_of(sock)->family == AF_UNIX && holon_socket_path_len(&call->input.name))
		return holon_socket_path_call(proxy_of(sock)->ctx, call);
	return proxy_call(sock, call);
}

static int proxy_bind(struct socket *sock, struct sockaddr_unsized *name, int len)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_BIND };

	proxy_of(sock)->may_be_bound = true;
	return proxy_call_to(sock, &call, name, len);
}

static int proxy_connect(struct socket *sock, struct sockaddr_unsized *name, int len, int flags)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_CONNECT,
					.may_wait = !(flags & O_NONBLOCK) };

	return proxy_call_to(sock, &call, name, len);
}

static int proxy_listen(struct socket *sock, int backlog)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_LISTEN, .args = { backlog } };

	proxy_of(sock)->may_be_bound = true;
	return proxy_call(sock, &call);
}

static int proxy_shutdown(struct socket *sock, int how)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_SHUTDOWN, .args = { how } };

	return proxy_call(sock, &call);
}

/* The reply brings a proxy file of its own, from which `new` takes the connection. */
static int proxy_accept(struct socket *sock, struct socket *new, struct proto_accept_arg *arg)
{
	u8 name[KPI_SOCKET_NAME_MAX];
	struct kpi_file *got;
	struct kpi_socket_call call = {
		.action = KPI_SOCKET_ACCEPT,
		.may_wait = !(arg->flags & O_NONBLOCK),
		.output = { .name = { name, sizeof(name) }, .files = &got, .files_len = 1 },
	};
	int rc = proxy_call(sock, &call);
	struct file *file;
	void *ctx;

	if (rc < 0 || !call.output.files_len)
		return rc < 0 ? rc : -ECONNABORTED;
	file = (struct file *)got;
	ctx = holon_proxy_socket_ctx(file);
	rc = ctx ? proxy_attach(new, ctx, proxy_of(sock)->family, file_inode(file)->i_ino) :
		   -ECONNABORTED;
	if (!rc) {
		proxy_of(sock_from_file(file))->ctx = NULL;
		proxy_of(new)->accepted_len = call.output.name.len;
		memcpy(proxy_of(new)->accepted, name, call.output.name.len);
	}
	fput(file);
	return rc;
}

static int proxy_getname(struct socket *sock, struct sockaddr *name, int peer)
{
	const struct proxy_sock *proxy = proxy_of(sock);
	struct kpi_socket_call call = { .action = KPI_SOCKET_NAME, .args = { peer },
					.output.name = { (u8 *)name, KPI_SOCKET_NAME_MAX } };
	int rc;

	if (peer == 2 && proxy->accepted_len) {
		memcpy(call.output.name.at, proxy->accepted, proxy->accepted_len);
		return proxy->accepted_len;
	}
	rc = proxy_call(sock, &call);
	return rc < 0 ? rc : call.output.name.len;
}

static __poll_t proxy_poll(struct file *file, struct socket *sock, struct poll_table_struct *table)
{
	return (__force __poll_t)kapi_rfile_poll(proxy_of(sock)->ctx, (struct kpi_file *)file,
						 (struct kpi_poll *)table,
						 (__force u32)poll_requested_events(table));
}

static int proxy_ioctl(struct socket *sock, unsigned int cmd, unsigned long arg)
{
	const size_t len = holon_socket_ioctl_len(cmd);
	struct ifreq value = {};
	struct kpi_socket_call call = { .action = KPI_SOCKET_IOCTL, .args = { cmd },
					.input.data = { (u8 *)&value, len },
					.output.data = { (u8 *)&value, len } };
	int rc;

	/* -ENOIOCTLCMD would apply the request to this node's interfaces. */
	if (!len)
		return is_socket_ioctl_cmd(cmd) ? -EOPNOTSUPP : -ENOTTY;
	if (copy_from_user(&value, (void __user *)arg, len))
		return -EFAULT;
	rc = proxy_call(sock, &call);
	if (rc < 0)
		return rc;
	return copy_to_user((void __user *)arg, &value, len) ? -EFAULT : 0;
}

static int proxy_setsockopt(struct socket *sock, int level, int name, sockptr_t value,
			    unsigned int len)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_SET_OPTION, .args = { level, name } };
	u8 *copy __free(kfree) = NULL;

	if (proxy_of(sock)->family == AF_UNIX && level != SOL_SOCKET)
		return -EOPNOTSUPP;
	/* No listed option reads that far. */
	len = min(len, HOLON_SOCKET_VALUE_MAX);
	copy = kmalloc(len, GFP_KERNEL);
	if (!copy)
		return -ENOMEM;
	if (copy_from_sockptr(copy, value, len))
		return -EFAULT;
	call.input.data = (struct kpi_bytes){ copy, len };
	return proxy_call(sock, &call);
}

int holon_proxy_getsockopt(struct socket *sock, int level, int name, char __user *value,
			   int __user *len)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_GET_OPTION, .args = { level, name } };
	u8 *copy __free(kfree) = NULL;
	int room, invalid, rc;

	invalid = get_user(room, len) ?: room < 0 ? -EINVAL : 0;
	if (invalid) {
		/* The protocol may reject the level before it reads the length. */
		call.args[2] = true;
		rc = proxy_call(sock, &call);
		return rc < 0 && rc != -EFAULT ? rc : invalid;
	}
	room = min(room, HOLON_SOCKET_VALUE_MAX);
	copy = kmalloc(room, GFP_KERNEL);
	if (!copy)
		return -ENOMEM;
	call.output.data = (struct kpi_bytes){ copy, room };
	rc = proxy_call(sock, &call);
	/* A positive result is the length that the value needs. */
	if (rc)
		return rc < 0 ? rc : put_user(rc, len) ?: -ERANGE;
	if (copy_to_user(value, copy, call.output.data.len))
		return -EFAULT;
	return put_user(call.output.data.len, len);
}

static void proxy_show_fdinfo(struct seq_file *m, struct socket *sock)
{
	u32 slot;
	u64 id;

	kapi_rfile_ident(proxy_of(sock)->ctx, &slot, &id);
	seq_printf(m, "holon-holder:\t%u\nholon-file:\t%016llx\n", slot, id);
}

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
				return -ETOOMANYREFS;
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
			     proxy_call_to(sock, call, msg->msg_name, msg->msg_namelen) :
			     proxy_call(sock, call);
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

static int proxy_sendmsg(struct socket *sock, struct msghdr *msg, size_t len)
{
	struct proxy_message *message __free(kvfree) = NULL;
	struct kpi_socket_parts *input;
	int rc = 0;

	if (sock->type != SOCK_STREAM && len > KPI_SOCKET_DATA_MAX)
		return -EMSGSIZE;
	message = proxy_message_new(len);
	if (!message)
		return -ENOMEM;
	message->call = (struct kpi_socket_call){ .action = KPI_SOCKET_SEND,
						  .args = { msg->msg_flags },
						  .may_wait = !(msg->msg_flags & MSG_DONTWAIT),
						  .input.files = message->files };
	input = &message->call.input;
	if (proxy_of(sock)->family == AF_UNIX)
		rc = proxy_take_control(sock, msg, message);
	else if (msg->msg_controllen > KPI_SOCKET_CONTROL_MAX)
		rc = -ENOBUFS;
	else if (msg->msg_controllen)
		input->control = (struct kpi_bytes){ msg->msg_control, msg->msg_controllen };
	rc = rc ?: proxy_send_parts(sock, msg, message);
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
		.data = { message->data, min(wanted, KPI_SOCKET_DATA_MAX) },
		.files = message->files,
		.files_len = message->control_room ? KPI_SOCKET_FILES_MAX : 0,
	};
	rc = proxy_call(sock, call);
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
	if (copy_to_iter(output->data.at, output->data.len, &msg->msg_iter) != output->data.len)
		return -EFAULT;
	if (sock->type == SOCK_STREAM)
		return min_t(size_t, rc, wanted);
	/* The program's buffer would have held more of the datagram than one reply can. */
	if (rc > KPI_SOCKET_DATA_MAX && wanted > KPI_SOCKET_DATA_MAX)
		return -EMSGSIZE;
	return call->args[0] & MSG_TRUNC ? rc : output->data.len;
}

/*
 * A stream is read until the buffer is full or the socket is empty, even if that takes several
 * requests. Programs with edge-triggered epoll take a short read to mean that nothing is left.
 */
static int proxy_recvmsg(struct socket *sock, struct msghdr *msg, size_t len, int flags)
{
	struct proxy_message *message __free(kvfree) = proxy_message_new(len);
	const bool is_single = sock->type != SOCK_STREAM || (flags & (MSG_OOB | MSG_ERRQUEUE));
	const bool waits_once = proxy_of(sock)->family == AF_UNIX && (flags & MSG_PEEK);
	bool is_last;
	int done = 0, rc;

	if (!message)
		return -ENOMEM;
	message->call = (struct kpi_socket_call){
		.action = KPI_SOCKET_RECEIVE,
		.args = { flags, 0, true },
		.may_wait = !(flags & (MSG_DONTWAIT | MSG_ERRQUEUE)) &&
			    !(sock->type == SOCK_STREAM && (flags & MSG_OOB)),
	};
	message->control_room = 0;
	if (msg->msg_control_is_user && msg->msg_control_user &&
	    !(msg->msg_flags & MSG_CMSG_COMPAT))
		message->control_room = min(msg->msg_controllen, KPI_SOCKET_CONTROL_MAX);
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

/* Only Unix streams apply SPLICE_F_NONBLOCK to the socket as well as to the pipe. */
static ssize_t proxy_splice_read(struct socket *sock, loff_t *pos, struct pipe_inode_info *pipe,
				 size_t len, unsigned int flags)
{
	poll_table table = { ._key = EPOLLIN };

	if ((flags & SPLICE_F_NONBLOCK) && proxy_of(sock)->family == AF_UNIX &&
	    sock->type == SOCK_STREAM &&
	    !(proxy_poll(sock->file, sock, &table) & (EPOLLIN | EPOLLERR | EPOLLHUP)))
		return signal_pending(current) ? -ERESTARTSYS : -EAGAIN;
	return copy_splice_read(sock->file, pos, pipe, len, flags);
}

/* sendfile(2) has reached the end of its file after a part with MSG_MORE. */
static void proxy_splice_eof(struct socket *sock)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_FLUSH };

	if (proxy_of(sock)->family != AF_UNIX)
		proxy_call(sock, &call);
}

/*
 * The members that are left out:
 * - set_peek_off, set_rcvlowat, set_rcvbuf and getsockopt_iter serve options, which are forwarded.
 * - peek_len, read_sock, read_skb and sendmsg_locked serve kernel users of particular protocols.
 * - Without gettstamp, SIOCGSTAMP fails like any ioctl that is not listed.
 * - Without compat_ioctl, the kernel passes the common requests of 32-bit programs to ioctl.
 */
static const struct proto_ops proxy_ops = {
	.family = AF_UNSPEC,
	.owner = THIS_MODULE,
	.release = proxy_release,
	.bind = proxy_bind,
	.connect = proxy_connect,
	.socketpair = sock_no_socketpair,
	.accept = proxy_accept,
	.getname = proxy_getname,
	.poll = proxy_poll,
	.ioctl = proxy_ioctl,
	.listen = proxy_listen,
	.shutdown = proxy_shutdown,
	.setsockopt = proxy_setsockopt,
	.getsockopt = holon_proxy_getsockopt,
	.show_fdinfo = proxy_show_fdinfo,
	.sendmsg = proxy_sendmsg,
	.recvmsg = proxy_recvmsg,
	.mmap = sock_no_mmap,
	.splice_read = proxy_splice_read,
	.splice_eof = proxy_splice_eof,
};
