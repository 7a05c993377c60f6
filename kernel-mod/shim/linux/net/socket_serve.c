// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Single attempts at an operation on a socket, on behalf of a process on another node. */
#include <linux/file.h>
#include <linux/hash.h>
#include <linux/mman.h>
#include <net/af_unix.h>

#include "socket.h"
#include "../fs/internal.h"

/* User memory for the kernel interfaces that accept nothing else: a header page and a value. */
#define SOCKET_SCRATCH_LEN (PAGE_SIZE + HOLON_SOCKET_VALUE_MAX)
#define SOCKET_CREDS_BITS 4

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

/*
 * A reference to the PID of the surrogate or proxy that stands for the caller on this node, or
 * NULL. The number comes from a peer, so it must be that of a process of the caller's job and user.
 */
struct pid *holon_socket_caller_pid(const struct kpi_socket_call *call)
{
	struct task_struct *task;
	struct pid *pid;

	if (!call->caller_pid || (current->flags & (PF_KTHREAD | PF_EXITING)))
		return NULL;
	guard(rcu)();
	pid = find_vpid(call->caller_pid);
	task = pid_task(pid, PIDTYPE_TGID);
	return task && uid_eq(task_uid(task), current_uid()) ? get_pid(pid) : NULL;
}

/* Each client of a Unix socket copies the listener's PID for its SO_PEERCRED. */
static int socket_listen(struct socket *sock, const struct kpi_socket_call *call)
{
	struct sock *sk = sock->sk;
	const u32 limit = READ_ONCE(sock_net(sk)->core.sysctl_somaxconn);
	const int rc = kernel_listen(sock, min_t(u32, call->args[0], limit));
	struct pid *pid = !rc && sk->sk_family == AF_UNIX ? holon_socket_caller_pid(call) : NULL;

	if (!pid)
		return rc;
	spin_lock(&unix_sk(sk)->lock);
	scoped_guard(spinlock, &sk->sk_peer_lock)
		swap(sk->sk_peer_pid, pid);
	spin_unlock(&unix_sk(sk)->lock);
	put_pid(pid);
	return 0;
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
		return holon_socket_wait_is_over(sock, call, rc) ? -EINVAL : rc;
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
	switch (call->action) {
	case KPI_SOCKET_CREATE:
		return socket_create(call, output);
	case KPI_SOCKET_BIND:
		return socket_bind(sock, call);
	case KPI_SOCKET_CONNECT:
		return socket_connect(sock, call);
	case KPI_SOCKET_LISTEN:
		return socket_listen(sock, call);
	case KPI_SOCKET_ACCEPT:
		return socket_accept(sock, call, output);
	case KPI_SOCKET_NAME:
		return socket_name(sock, !!call->args[0], &output->name);
	case KPI_SOCKET_SHUTDOWN:
		return kernel_sock_shutdown(sock, call->args[0]);
	case KPI_SOCKET_SET_OPTION:
		return holon_socket_set_option(sock, call);
	case KPI_SOCKET_GET_OPTION:
		return holon_socket_get_option(sock, call, scratch, &output->data);
	case KPI_SOCKET_IOCTL:
		return holon_socket_ioctl(sock->file, call, scratch, &output->data);
	case KPI_SOCKET_SEND:
		return holon_socket_send(sock, call);
	case KPI_SOCKET_RECEIVE:
		return holon_socket_receive(sock, call, scratch, output);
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
		return sock->type == SOCK_DGRAM ? holon_socket_send : NULL;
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
