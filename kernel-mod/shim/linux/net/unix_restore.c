// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Recreates Unix sockets in a process that is being restored. Its other threads are parked. */
#include <linux/mount.h>
#include <linux/shmem_fs.h>
#include <net/af_unix.h>

#include "socket.h"

struct kpi_file *kpi_unix_create(u32 type, int *err)
{
	struct file *file = holon_unix_new(type);

	*err = PTR_ERR_OR_ZERO(file);
	return *err ? NULL : (struct kpi_file *)file;
}

/* Returns the length of the address. A path may fill sun_path without a terminating zero. */
static int unix_fill_address(struct sockaddr_storage *address, const u8 *name, size_t len)
{
	len = min_t(size_t, len, UNIX_PATH_MAX);
	*address = (struct sockaddr_storage){ .ss_family = AF_UNIX };
	memcpy(address->__data, name, len);
	return sizeof(sa_family_t) + len;
}

static int unix_connect_at(struct socket *sock, const u8 *name, size_t len, struct path directory)
{
	struct sockaddr_storage address;
	const int address_len = unix_fill_address(&address, name, len);
	int rc;

	if (sock->type != SOCK_DGRAM || len > UNIX_PATH_MAX || !d_can_lookup(directory.dentry))
		return -EINVAL;
	holon_socket_swap_pwd(&directory);
	rc = kernel_connect(sock, (void *)&address, address_len, O_NONBLOCK);
	holon_socket_swap_pwd(&directory);
	return rc;
}

int kpi_unix_connect(struct kpi_file *f, const u8 *name, size_t len, struct kpi_file *directory)
{
	struct sock *sk = holon_unix_sock(f);

	return sk ? unix_connect_at(sk->sk_socket, name, len, ((struct file *)directory)->f_path) :
		    -EINVAL;
}

/* -EADDRINUSE if a socket is bound to the inode. That socket does not notice the probe. */
static noinline int unix_check_unused(const struct path *path)
{
	struct file *probe __free(fput) = holon_unix_new(SOCK_DGRAM);
	struct path parent = { .mnt = path->mnt };
	struct name_snapshot name;
	int rc;

	if (IS_ERR(probe))
		return PTR_ERR(probe);
	parent.dentry = dget_parent(path->dentry);
	take_dentry_name_snapshot(&name, path->dentry);
	rc = unix_connect_at(sock_from_file(probe), name.name.name, name.name.len, parent);
	release_dentry_name_snapshot(&name);
	dput(parent.dentry);
	if (!rc || rc == -EPROTOTYPE || rc == -EPERM)
		return -EADDRINUSE;
	return rc == -ECONNREFUSED ? 0 : rc;
}

/*
 * bind(2) insists on creating its inode, which would change the inode number and the directory.
 * The socket is therefore bound in a private tmpfs, and then given the existing inode, if any. The
 * kernel hashes bound sockets by inode number, so the temporary inode gets the same one.
 */
static int unix_bind_path(struct sock *sk, const u8 *name, size_t len, const struct path *wanted)
{
	struct sockaddr_storage address;
	const int address_len = unix_fill_address(&address, name, len);
	char options[] = "inode64";
	struct vfsmount *mount = vfs_kern_mount(get_fs_type("tmpfs"), 0, "holon", options);
	struct shmem_sb_info *tmpfs;
	struct path at;
	int rc;

	if (IS_ERR(mount))
		return PTR_ERR(mount);
	tmpfs = mount->mnt_sb->s_fs_info;
	if (wanted)
		tmpfs->next_ino = d_inode(wanted->dentry)->i_ino;
	len = strlen(address.__data);
	memset(address.__data, 'x', len);
	at = (struct path){ .mnt = mount, .dentry = mount->mnt_root };
	holon_socket_swap_pwd(&at);
	rc = kernel_bind(sk->sk_socket, (void *)&address, address_len);
	holon_socket_swap_pwd(&at);
	mntput(mount);
	if (rc)
		return rc;
	memcpy(unix_sk(sk)->addr->name->sun_path, name, len);
	if (!wanted) {
		d_drop(unix_sk(sk)->path.dentry);
		return 0;
	}
	at = *wanted;
	path_get(&at);
	scoped_guard(spinlock, &unix_sk(sk)->lock)
		swap(unix_sk(sk)->path, at);
	path_put(&at);
	/* This fails on a kernel that finds its sockets in another way. */
	return unix_check_unused(wanted) == -EADDRINUSE ? 0 : -EOPNOTSUPP;
}

static noinline int unix_bind_name(struct sock *sk, const u8 *name, size_t len)
{
	struct sockaddr_storage address;
	const int address_len = unix_fill_address(&address, name, len);

	return kernel_bind(sk->sk_socket, (void *)&address, address_len);
}

int kpi_unix_bind(struct kpi_file *f, const u8 *name, size_t len, struct kpi_file *inode)
{
	const struct path *wanted = inode ? &((struct file *)inode)->f_path : NULL;
	struct sock *sk = holon_unix_sock(f);

	if (!sk || !len)
		return -EINVAL;
	if (!name[0])
		return unix_bind_name(sk, name, len);
	if (wanted && !holon_unix_may_replace(wanted))
		return -EACCES;
	return (wanted ? unix_check_unused(wanted) : 0) ?: unix_bind_path(sk, name, len, wanted);
}

int kpi_unix_set_name(struct kpi_file *f, const u8 *name, size_t len)
{
	struct sock *sk = holon_unix_sock(f);
	struct unix_address *address;

	if (!sk || unix_sk(sk)->addr || len > KPI_UNIX_NAME_MAX)
		return -EINVAL;
	if (!len)
		return 0;
	address = kzalloc(sizeof(*address) + sizeof(struct sockaddr_storage), GFP_KERNEL);
	if (!address)
		return -ENOMEM;
	refcount_set(&address->refcnt, 1);
	address->len = sizeof(sa_family_t) + len;
	unix_fill_address((void *)address->name, name, len);
	smp_store_release(&unix_sk(sk)->addr, address);
	return 0;
}

int kpi_unix_listen(struct kpi_file *f, u32 backlog_max)
{
	struct sock *sk = holon_unix_sock(f);

	if (!sk)
		return -EINVAL;
	backlog_max = min_t(u32, backlog_max, READ_ONCE(sock_net(sk)->core.sysctl_somaxconn));
	return kernel_listen(sk->sk_socket, backlog_max);
}

int kpi_unix_apply(struct kpi_file *f, u32 options, struct task_struct *peer)
{
	struct sock *sk = holon_unix_sock(f);
	struct pid *pid;

	if (!sk)
		return -EINVAL;
	lock_sock(sk);
	sk->sk_scm_credentials = !!(options & KPI_UNIX_PASS_CREDENTIALS);
	sk->sk_scm_security = !!(options & KPI_UNIX_PASS_SECURITY);
	sk->sk_scm_pidfd = !!(options & KPI_UNIX_PASS_PIDFD);
	sk->sk_scm_rights = !!(options & KPI_UNIX_PASS_RIGHTS);
	sk->sk_reuse = options & KPI_UNIX_REUSE_ADDRESS ? SK_CAN_REUSE : SK_NO_REUSE;
	sock_valbool_flag(sk, SOCK_KEEPOPEN, options & KPI_UNIX_KEEP_ALIVE);
	WRITE_ONCE(sk->sk_err, options & KPI_UNIX_WAS_RESET ? ECONNRESET : 0);
	release_sock(sk);
	pid = peer ? get_task_pid(peer, PIDTYPE_TGID) : NULL;
	scoped_guard(spinlock, &sk->sk_peer_lock) {
		if (pid && sk->sk_peer_pid)
			swap(sk->sk_peer_pid, pid);
	}
	put_pid(pid);
	return 0;
}
