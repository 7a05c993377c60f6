// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads and recreates the state of Unix socket pairs. */
#include <linux/file.h>
#include <linux/pid_namespace.h>
#include <linux/security.h>
#include <linux/unaligned.h>
#include <net/af_unix.h>

#include "socket.h"

/* A pair with more unread data in one direction stays on its node. */
#define PAIR_UNREAD_MAX (1 << 20)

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

/* Whether it lacks all state that struct kpi_pair_settings leaves out. */
static bool pair_is_plain(struct sock *sk)
{
	struct unix_sock *u = unix_sk(sk);

	return !holon_unix_has_rare_state(sk) && !smp_load_acquire(&u->addr) &&
	       !atomic_read(&u->scm_stat.nr_fds) && !READ_ONCE(sk->sk_err) &&
	       !sk->sk_scm_credentials && !sk->sk_scm_security && !sk->sk_scm_pidfd &&
	       sk->sk_scm_rights;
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

static size_t pair_unread_len(struct sock *sk)
{
	struct sk_buff *skb;
	size_t len = 0;

	if (sk->sk_type == SOCK_STREAM) {
		len = READ_ONCE(unix_sk(sk)->inq_len);
		return len ? sizeof(u32) + len : 0;
	}
	guard(spinlock)(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb)
		len += sizeof(u32) + skb->len;
	return len;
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

bool holon_unix_describe(struct kpi_file *f, struct kpi_pair_end *out)
{
	struct sock *sk = holon_unix_sock(f);
	struct file *file = (struct file *)f;
	const size_t unread_len = pair_unread_len(sk);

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
		.unread_len = unread_len,
	};
	return unread_len <= PAIR_UNREAD_MAX;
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

	if (!sk || !pair_is_plain(sk) || !holon_unix_describe(f, out))
		return -EOPNOTSUPP;
	guard(rcu)();
	ns = task_active_pid_ns(viewer);
	if (!ns || !out->peer || !holon_unix_get_owner(file, ns, &out->settings))
		return -EOPNOTSUPP;
	guard(spinlock)(&sk->sk_peer_lock);
	/* A new pair would not have the results of fchmod(2) and fchown(2). */
	if (!sk->sk_peer_cred || file_inode(file)->i_mode != (S_IFSOCK | S_IRWXUGO) ||
	    !uid_eq(file_inode(file)->i_uid, sk->sk_peer_cred->fsuid) ||
	    !gid_eq(file_inode(file)->i_gid, sk->sk_peer_cred->fsgid))
		return -EOPNOTSUPP;
	out->creator = pid_nr_ns(sk->sk_peer_pid, ns);
	out->creator_uid = __kuid_val(sk->sk_peer_cred->euid);
	out->creator_gid = __kgid_val(sk->sk_peer_cred->egid);
	return 0;
}

/* The queue is read directly, because MSG_PEEK reaches an empty datagram only once. */
static s64 pair_unread_messages(struct sock *sk, u8 *out, size_t room)
{
	struct sk_buff *skb;
	size_t len = 0;

	guard(spinlock)(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb) {
		if (room - len < sizeof(u32) + skb->len ||
		    skb_copy_bits(skb, 0, out + len + sizeof(u32), skb->len))
			return -ESTALE;
		put_unaligned_le32(skb->len, out + len);
		len += sizeof(u32) + skb->len;
	}
	return len;
}

s64 kpi_pair_unread(struct kpi_file *f, u8 *out, size_t room)
{
	struct sock *sk = holon_unix_sock(f);
	struct msghdr msg = {};
	struct kvec vec;

	if (!sk)
		return -EINVAL;
	if (sk->sk_type != SOCK_STREAM)
		return pair_unread_messages(sk, out, room);
	if (room <= sizeof(u32))
		return 0;
	vec = (struct kvec){ out + sizeof(u32), room - sizeof(u32) };
	put_unaligned_le32(vec.iov_len, out);
	if (kernel_recvmsg(sk->sk_socket, &msg, &vec, 1, vec.iov_len, MSG_PEEK | MSG_DONTWAIT) !=
	    vec.iov_len)
		return -ESTALE;
	return room;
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

int kpi_pair_send(struct kpi_file *f, const u8 *data, size_t len)
{
	struct msghdr msg = { .msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL };
	struct kvec vec = { (u8 *)data, len };
	struct sock *sk = holon_unix_sock(f);
	int rc;

	if (!sk)
		return -EINVAL;
	/* kpi_pair_apply() sets the real size. */
	WRITE_ONCE(sk->sk_sndbuf, INT_MAX / 2);
	rc = kernel_sendmsg(sk->sk_socket, &msg, &vec, 1, len);
	return rc == len ? 0 : rc < 0 ? rc : -ENOBUFS;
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
