// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads and recreates the state of Unix socket pairs. */
#include <linux/file.h>
#include <linux/pid_namespace.h>
#include <linux/security.h>
#include <net/af_unix.h>

#include "socket.h"

struct sock *holon_unix_sock(struct kpi_file *f)
{
	struct socket *sock = holon_real_socket((struct file *)f);

	return sock && sock->sk->sk_family == AF_UNIX ? sock->sk : NULL;
}

bool holon_unix_has_rare_state(struct sock *sk)
{
	const int error = READ_ONCE(sk->sk_err);

#if IS_ENABLED(CONFIG_AF_UNIX_OOB)
	if (READ_ONCE(unix_sk(sk)->oob_skb))
		return true;
#endif
	return READ_ONCE(unix_sk(sk)->recvmsg_inq) || (error && error != ECONNRESET) ||
	       READ_ONCE(sk->sk_peek_off) >= 0 || READ_ONCE(sk->sk_rcvlowat) != 1 ||
	       rcu_access_pointer(sk->sk_filter) || sock_flag(sk, SOCK_RCVTSTAMP) ||
	       sock_flag(sk, SOCK_URGINLINE) || holon_unix_rights_notrunc(sk);
}

/* Whether it lacks all state with an effect that struct kpi_pair_end leaves out. */
static bool pair_is_plain(struct sock *sk)
{
	return !holon_unix_has_rare_state(sk) && !smp_load_acquire(&unix_sk(sk)->addr) &&
	       !sk->sk_scm_credentials && !sk->sk_scm_security && !sk->sk_scm_pidfd &&
	       sk->sk_scm_rights;
}

static bool pair_has_idle_options(struct sock *sk)
{
	return sock_flag(sk, SOCK_LINGER) || sock_flag(sk, SOCK_BROADCAST) ||
	       sock_flag(sk, SOCK_DBG) || sock_flag(sk, SOCK_LOCALROUTE) ||
	       READ_ONCE(sk->sk_priority) || READ_ONCE(sk->sk_mark);
}

/* Whether its peer had no name and is closed, and no other socket is connected to it. */
static bool pair_is_alone(struct sock *sk, bool *is_disconnected)
{
	struct sock *peer;

	guard(spinlock)(&unix_sk(sk)->lock);
	peer = unix_sk(sk)->peer;
	if (peer)
		return sock_flag(peer, SOCK_DEAD) && !smp_load_acquire(&unix_sk(peer)->addr);
	*is_disconnected = true;
	/* The file and the table of all Unix sockets have one reference each. */
	return sk->sk_type == SOCK_DGRAM && refcount_read(&sk->sk_refcnt) == 2 &&
	       skb_queue_empty_lockless(&sk->sk_receive_queue);
}

/* The file of the other end, or NULL. It has no reference, and must only be compared. */
static struct file *pair_peer_file(struct sock *sk)
{
	struct file *file = NULL;
	struct sock *peer;

	scoped_guard(spinlock, &unix_sk(sk)->lock) {
		peer = unix_sk(sk)->peer;
		if (peer)
			sock_hold(peer);
	}
	if (!peer)
		return NULL;
	read_lock_bh(&peer->sk_callback_lock);
	if (peer->sk_socket)
		file = READ_ONCE(peer->sk_socket->file);
	read_unlock_bh(&peer->sk_callback_lock);
	sock_put(peer);
	return file;
}

/* Only a process can be recreated as the owner, not a thread or a process group. */
bool holon_unix_get_owner(struct file *file, struct pid_namespace *ns,
			  struct kpi_pair_settings *out)
{
	struct fown_struct *owner = file_f_owner(file);

	if (!owner)
		return true;
	guard(read_lock_irqsave)(&owner->lock);
	out->signal = owner->signum;
	if (!owner->pid || !pid_has_task(owner->pid, owner->pid_type))
		return true;
	out->owner = pid_nr_ns(owner->pid, ns);
	return out->owner && owner->pid_type == PIDTYPE_TGID;
}

void holon_unix_describe(struct kpi_file *f, struct kpi_pair_end *out)
{
	struct sock *sk = holon_unix_sock(f);
	struct file *file = (struct file *)f;

	*out = (struct kpi_pair_end){
		.settings = {
			.type = sk->sk_type,
			.flags = file->f_flags,
			.shutdown = READ_ONCE(sk->sk_shutdown),
			.buffer_locks = sk->sk_userlocks & SOCK_BUF_LOCK_MASK,
			.send_buffer = READ_ONCE(sk->sk_sndbuf),
			.receive_buffer = READ_ONCE(sk->sk_rcvbuf),
			.send_timeout_ms = kpi_socket_timeout_ms(f, true),
			.receive_timeout_ms = kpi_socket_timeout_ms(f, false),
		},
		.peer = (unsigned long)pair_peer_file(sk),
		.unread_len = min_t(size_t, holon_unix_unread_len(sk), U32_MAX),
		.passed = atomic_read(&unix_sk(sk)->scm_stat.nr_fds),
	};
}

size_t kpi_socket_peer_identity(struct kpi_file *f)
{
	struct sock *sk = holon_unix_sock(f);

	return sk ? (size_t)pair_peer_file(sk) : 0;
}

int kpi_pair_end_of(struct kpi_file *f, struct task_struct *viewer, struct kpi_pair_end *out)
{
	struct sock *sk = holon_unix_sock(f);
	struct file *file = (struct file *)f;
	struct pid_namespace *ns;

	if (!sk || !pair_is_plain(sk))
		return -EOPNOTSUPP;
	holon_unix_describe(f, out);
	if (out->peer ? READ_ONCE(sk->sk_err) : !pair_is_alone(sk, &out->is_disconnected))
		return -EOPNOTSUPP;
	out->options = holon_unix_options(sk);
	out->has_idle_options = pair_has_idle_options(sk);
	out->mode = file_inode(file)->i_mode & S_IALLUGO;
	out->uid = __kuid_val(file_inode(file)->i_uid);
	out->gid = __kgid_val(file_inode(file)->i_gid);
	guard(rcu)();
	ns = task_active_pid_ns(viewer);
	if (!ns || !holon_unix_get_owner(file, ns, &out->settings))
		return -EOPNOTSUPP;
	guard(spinlock)(&sk->sk_peer_lock);
	if (!sk->sk_peer_cred)
		return -EOPNOTSUPP;
	out->creator = pid_nr_ns(sk->sk_peer_pid, ns);
	out->creator_uid = __kuid_val(sk->sk_peer_cred->euid);
	out->creator_gid = __kgid_val(sk->sk_peer_cred->egid);
	return 0;
}

struct file *holon_unix_new(u32 type)
{
	struct socket *sock;
	int rc = sock_create(AF_UNIX, type, 0, &sock);

	return rc ? ERR_PTR(rc) : sock_alloc_file(sock, 0, NULL);
}

int kpi_pair_create(u32 type, struct kpi_file **ends)
{
	struct file *first __free(fput) = holon_unix_new(type);
	struct file *second __free(fput) = holon_unix_new(type);
	int rc = PTR_ERR_OR_ZERO(first) ?: PTR_ERR_OR_ZERO(second);
	struct socket *a, *b;

	if (rc)
		return rc;
	a = sock_from_file(first);
	b = sock_from_file(second);
	rc = security_socket_socketpair(a, b) ?: READ_ONCE(a->ops)->socketpair(a, b);
	if (rc)
		return rc;
	ends[0] = (struct kpi_file *)no_free_ptr(first);
	ends[1] = (struct kpi_file *)no_free_ptr(second);
	return 0;
}

void kpi_pair_close(struct kpi_file *f)
{
	__fput_sync((struct file *)f);
}

int kpi_pair_adopt(struct kpi_file *f, const struct kpi_pair_end *end)
{
	struct inode *inode = file_inode((struct file *)f);
	struct sockaddr nowhere = { .sa_family = AF_UNSPEC };
	struct sock *sk = holon_unix_sock(f);
	const struct cred *replaced;
	struct cred *creator;
	struct pid *pid;

	if (!sk || (end->is_disconnected && sk->sk_type != SOCK_DGRAM))
		return -EINVAL;
	creator = prepare_creds();
	if (!creator)
		return -ENOMEM;
	creator->euid = KUIDT_INIT(end->creator_uid);
	creator->egid = KGIDT_INIT(end->creator_gid);
	replaced = creator;
	pid = find_get_pid(end->creator & INT_MAX);
	scoped_guard(spinlock, &sk->sk_peer_lock) {
		swap(sk->sk_peer_cred, replaced);
		if (pid)
			swap(sk->sk_peer_pid, pid);
	}
	put_cred(replaced);
	put_pid(pid);
	inode->i_mode = S_IFSOCK | (end->mode & S_IALLUGO);
	inode->i_uid = KUIDT_INIT(end->uid);
	inode->i_gid = KGIDT_INIT(end->gid);
	if (!end->is_disconnected)
		return 0;
	return kernel_connect(sk->sk_socket, (void *)&nowhere, sizeof(nowhere), 0);
}

static long pair_timeout(s64 ms)
{
	return ms < 0 ? MAX_SCHEDULE_TIMEOUT : DIV_ROUND_UP(min(ms, S64_MAX / HZ / 2) * HZ, 1000);
}

int kpi_pair_apply(struct kpi_file *f, const struct kpi_pair_settings *settings, u32 fd)
{
	struct file *file = (struct file *)f;
	struct sock *sk = holon_unix_sock(f);
	int rc = 0;

	if (!sk || !valid_signal(settings->signal))
		return -EINVAL;
	lock_sock(sk);
	sk->sk_userlocks = settings->buffer_locks & SOCK_BUF_LOCK_MASK;
	WRITE_ONCE(sk->sk_sndbuf, clamp_t(u32, settings->send_buffer, SOCK_MIN_SNDBUF, INT_MAX));
	WRITE_ONCE(sk->sk_rcvbuf, clamp_t(u32, settings->receive_buffer, SOCK_MIN_RCVBUF, INT_MAX));
	WRITE_ONCE(sk->sk_sndtimeo, pair_timeout(settings->send_timeout_ms));
	WRITE_ONCE(sk->sk_rcvtimeo, pair_timeout(settings->receive_timeout_ms));
	WRITE_ONCE(sk->sk_shutdown, settings->shutdown & SHUTDOWN_MASK);
	release_sock(sk);
	/* Another process may have added it to an epoll instance already. */
	if (settings->shutdown)
		sk->sk_state_change(sk);
	kpi_file_flags_set(f, O_NONBLOCK | O_APPEND, settings->flags);
	if (settings->owner || settings->signal)
		rc = f_setown(file, settings->owner & INT_MAX, true);
	if (!rc && settings->signal)
		file_f_owner(file)->signum = settings->signal;
	if (!rc && (settings->flags & FASYNC))
		rc = file->f_op->fasync(fd, file, true);
	return rc;
}

void kpi_pair_silence(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (holon_unix_sock(f))
		file->f_op->fasync(-1, file, false);
}
