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

#include "socket_proxy.h"
#include "../task/syscall_guard.h"
#include "../task/syscall_resume.h"

static struct proto proxy_proto = {
	.name = "HOLON",
	.owner = THIS_MODULE,
	.obj_size = sizeof(struct proxy_sock),
};

/* Tells a freeze that has interrupted a call when the socket's timeout would have ended it. */
static noinline void proxy_note_deadline(struct socket *sock, u32 action, ktime_t began)
{
	const bool sends = action == KPI_SOCKET_SEND || action == KPI_SOCKET_CONNECT;
	struct __kernel_old_timeval limit = {};
	struct kpi_socket_call call = {
		.action = KPI_SOCKET_GET_OPTION,
		.args = { SOL_SOCKET, sends ? SO_SNDTIMEO_OLD : SO_RCVTIMEO_OLD },
		.output.data = { (u8 *)&limit, sizeof(limit) },
	};
	ktime_t timeout;

	if (kapi_socket_call(proxy_of(sock)->ctx, &call))
		return;
	timeout = ktime_set(limit.tv_sec, limit.tv_usec * NSEC_PER_USEC);
	if (timeout > 0)
		holon_timeout_note(ktime_add_safe(began, timeout));
}

s64 holon_proxy_call(struct socket *sock, struct kpi_socket_call *call)
{
	const ktime_t began = call->may_wait ? ktime_get() : 0;
	const s64 rc = kapi_socket_call(proxy_of(sock)->ctx, call);
	const bool is_cut_short = call->action == KPI_SOCKET_SEND && rc > 0 &&
				  rc < call->input.data.len && test_thread_flag(TIF_NOTIFY_SIGNAL);

	if (began && (rc == -EINTR || is_cut_short) && !task_sigpending(current))
		proxy_note_deadline(sock, call->action, began);
	return rc;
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
		rc = holon_proxy_call(sock, &call);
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
	holon_exempt_note_proxy();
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
		kapi_proxy_release(ctx);
		return rc;
	}
	SOCK_INODE(sock)->i_mode = S_IFSOCK | (info->mode & S_IALLUGO);
	SOCK_INODE(sock)->i_uid = make_kuid(&init_user_ns, info->uid);
	SOCK_INODE(sock)->i_gid = make_kgid(&init_user_ns, info->gid);
	rc = proxy_attach(sock, ctx, HOLON_SOCKET_FAMILY(info->rdev), info->ino);
	if (rc) {
		sock_release(sock);
		kapi_proxy_release(ctx);
		return rc;
	}
	proxy_of(sock)->may_be_bound = info->size;
	__module_get(THIS_MODULE);
	sock->ops = &holon_proxy_socket_ops;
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
		kapi_proxy_release(proxy->ctx);
	holon_syscall_hook_put();
	sock_orphan(&proxy->sk);
	sock_put(&proxy->sk);
	return 0;
}

/* Makes a call that names an address. */
s64 holon_proxy_call_to(struct socket *sock, struct kpi_socket_call *call, void *name, int len)
{
	if (len < 0 || len > KPI_SOCKET_NAME_MAX)
		return -EINVAL;
	/* The other node knows nothing of the caller's sandbox, so it must not become a way out. */
	if (!holon_socket_caller_is_plain(proxy_of(sock)->family))
		return kapi_syscall_socket_limit(-EACCES);
	call->input.name = (struct kpi_bytes){ name, len };
	if (proxy_of(sock)->family == AF_UNIX && holon_socket_path_len(&call->input.name))
		return holon_socket_path_call(proxy_of(sock)->ctx, call);
	return holon_proxy_call(sock, call);
}

static int proxy_bind(struct socket *sock, struct sockaddr_unsized *name, int len)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_BIND };

	proxy_of(sock)->may_be_bound = true;
	return holon_proxy_call_to(sock, &call, name, len);
}

static int proxy_connect(struct socket *sock, struct sockaddr_unsized *name, int len, int flags)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_CONNECT,
					.may_wait = !(flags & O_NONBLOCK) };

	return holon_proxy_call_to(sock, &call, name, len);
}

static int proxy_listen(struct socket *sock, int backlog)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_LISTEN, .args = { backlog } };

	proxy_of(sock)->may_be_bound = true;
	return holon_proxy_call(sock, &call);
}

static int proxy_shutdown(struct socket *sock, int how)
{
	struct kpi_socket_call call = { .action = KPI_SOCKET_SHUTDOWN, .args = { how } };

	return holon_proxy_call(sock, &call);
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
	int rc = holon_proxy_call(sock, &call);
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
	rc = holon_proxy_call(sock, &call);
	return rc < 0 ? rc : call.output.name.len;
}

static __poll_t proxy_poll(struct file *file, struct socket *sock, struct poll_table_struct *table)
{
	return (__force __poll_t)kapi_proxy_poll(proxy_of(sock)->ctx, (struct kpi_file *)file,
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
	rc = holon_proxy_call(sock, &call);
	if (rc < 0)
		return rc;
	return copy_to_user((void __user *)arg, &value, len) ? -EFAULT : 0;
}

/* The holder refuses an option that is not listed, unless the caller returns home for it. */
static int proxy_option_call(struct socket *sock, struct kpi_socket_call *call)
{
	if (holon_socket_option_allowed(call->args[0], call->args[1]))
		return holon_proxy_call(sock, call);
	return kapi_syscall_socket_limit(0) ?: holon_proxy_call(sock, call);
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
	return proxy_option_call(sock, &call);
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
		rc = holon_proxy_call(sock, &call);
		return rc < 0 && rc != -EFAULT ? rc : invalid;
	}
	room = min(room, HOLON_SOCKET_VALUE_MAX);
	copy = kmalloc(room, GFP_KERNEL);
	if (!copy)
		return -ENOMEM;
	call.output.data = (struct kpi_bytes){ copy, room };
	rc = proxy_option_call(sock, &call);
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

	kapi_proxy_ident(proxy_of(sock)->ctx, &slot, &id);
	seq_printf(m, "holon-holder:\t%u\nholon-file:\t%016llx\n", slot, id);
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
		holon_proxy_call(sock, &call);
}

/*
 * The members that are left out:
 * - set_peek_off, set_rcvlowat, set_rcvbuf and getsockopt_iter serve options, which are forwarded.
 * - peek_len, read_sock, read_skb and sendmsg_locked serve kernel users of particular protocols.
 * - Without gettstamp, SIOCGSTAMP fails like any ioctl that is not listed.
 * - Without compat_ioctl, the kernel passes the common requests of 32-bit programs to ioctl.
 */
const struct proto_ops holon_proxy_socket_ops = {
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
	.sendmsg = holon_proxy_sendmsg,
	.recvmsg = holon_proxy_recvmsg,
	.mmap = sock_no_mmap,
	.splice_read = proxy_splice_read,
	.splice_eof = proxy_splice_eof,
};
