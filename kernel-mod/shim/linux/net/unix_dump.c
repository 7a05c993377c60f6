// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reads the state of Unix sockets that have names, listen, or are connected. */
#include <linux/pid_namespace.h>
#include <net/af_unix.h>
#include <net/tcp_states.h>

#include "socket.h"

#define UNIX_PASSES_SENDER \
	(KPI_UNIX_PASS_CREDENTIALS | KPI_UNIX_PASS_SECURITY | KPI_UNIX_PASS_PIDFD)

u32 holon_unix_options(const struct sock *sk)
{
	return (sk->sk_scm_credentials ? KPI_UNIX_PASS_CREDENTIALS : 0) |
	       (sk->sk_scm_security ? KPI_UNIX_PASS_SECURITY : 0) |
	       (sk->sk_scm_pidfd ? KPI_UNIX_PASS_PIDFD : 0) |
	       (sk->sk_scm_rights ? KPI_UNIX_PASS_RIGHTS : 0) |
	       (sk->sk_reuse ? KPI_UNIX_REUSE_ADDRESS : 0) |
	       (sock_flag(sk, SOCK_KEEPOPEN) ? KPI_UNIX_KEEP_ALIVE : 0) |
	       (READ_ONCE(sk->sk_err) ? KPI_UNIX_WAS_RESET : 0);
}

static bool unix_is_busy(struct sock *sk)
{
	struct sk_buff *skb;

	guard(spinlock)(&sk->sk_receive_queue.lock);
	skb_queue_walk(&sk->sk_receive_queue, skb) {
		if (READ_ONCE(sk->sk_state) == TCP_LISTEN ||
		    (holon_unix_options(sk) & UNIX_PASSES_SENDER))
			return true;
		if (sk->sk_type == SOCK_DGRAM && skb->sk && READ_ONCE(unix_sk(skb->sk)->addr))
			return true;
	}
	return false;
}

int kpi_unix_info_of(struct kpi_file *f, struct task_struct *viewer, struct kpi_unix_info *out)
{
	struct sock *sk = holon_unix_sock(f);
	struct pid_namespace *ns;

	if (!sk || holon_unix_has_rare_state(sk))
		return -EOPNOTSUPP;
	*out = (struct kpi_unix_info){
		.options = holon_unix_options(sk),
		.backlog_max = READ_ONCE(sk->sk_max_ack_backlog),
		.listens = READ_ONCE(sk->sk_state) == TCP_LISTEN,
	};
	holon_unix_describe(f, &out->end);
	out->is_busy = unix_is_busy(sk);
	scoped_guard(spinlock, &unix_sk(sk)->lock) {
		out->has_peer = unix_sk(sk)->peer;
		out->is_peer_closed = out->has_peer && sock_flag(unix_sk(sk)->peer, SOCK_DEAD);
	}
	/* A later bind(2) would use the result of fchmod(2). */
	if (!READ_ONCE(unix_sk(sk)->addr) &&
	    file_inode((struct file *)f)->i_mode != (S_IFSOCK | S_IRWXUGO))
		return -EOPNOTSUPP;
	guard(rcu)();
	ns = task_active_pid_ns(viewer);
	if (ns && !holon_unix_get_owner((struct file *)f, ns, &out->end.settings))
		return -EOPNOTSUPP;
	guard(spinlock)(&sk->sk_peer_lock);
	if (ns && sk->sk_peer_cred) {
		out->end.creator = pid_nr_ns(sk->sk_peer_pid, ns);
		out->end.creator_uid = __kuid_val(sk->sk_peer_cred->euid);
		out->end.creator_gid = __kgid_val(sk->sk_peer_cred->egid);
	}
	return 0;
}

u32 kpi_unix_name(struct kpi_file *f, bool of_peer, u8 *out)
{
	struct sock *sk = holon_unix_sock(f), *named;
	const struct unix_address *address;
	u32 len;

	if (!sk)
		return 0;
	guard(spinlock)(&unix_sk(sk)->lock);
	named = of_peer ? unix_sk(sk)->peer : sk;
	address = named ? smp_load_acquire(&unix_sk(named)->addr) : NULL;
	if (!address)
		return 0;
	len = min_t(u32, address->len - sizeof(sa_family_t), KPI_UNIX_NAME_MAX);
	memcpy(out, (const u8 *)address->name + sizeof(sa_family_t), len);
	return len;
}

/* The path is set before the address, and lasts until the file is closed. */
struct kpi_file *kpi_unix_inode(struct kpi_file *f, int *err)
{
	struct sock *sk = holon_unix_sock(f);
	struct file *file = NULL;

	if (sk && smp_load_acquire(&unix_sk(sk)->addr) && unix_sk(sk)->path.dentry)
		file = dentry_open(&unix_sk(sk)->path, O_PATH, current_cred());
	*err = PTR_ERR_OR_ZERO(file);
	return *err ? NULL : (struct kpi_file *)file;
}

bool holon_unix_may_replace(const struct path *path)
{
	struct mnt_idmap *idmap = mnt_idmap(path->mnt);
	struct dentry *parent = dget_parent(path->dentry);
	const bool may = S_ISSOCK(d_inode(path->dentry)->i_mode) && !__mnt_is_readonly(path->mnt) &&
			 inode_owner_or_capable(idmap, d_inode(path->dentry)) &&
			 !inode_permission(idmap, d_inode(parent), MAY_WRITE | MAY_EXEC);

	dput(parent);
	return may;
}

bool kpi_unix_may_replace(struct kpi_file *inode, struct task_struct *task)
{
	const struct cred *before = override_creds(get_task_cred(task));
	const bool may = holon_unix_may_replace(&((struct file *)inode)->f_path);

	put_cred(revert_creds(before));
	return may;
}
