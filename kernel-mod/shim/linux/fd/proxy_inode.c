// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The pseudo file system of proxy files. Each proxy has its own inode, so that it looks like the
 * remote file in stat(2) and /proc/PID/fd, and can be reopened through /dev/stdout. The file system
 * is mounted while any proxy exists, and that mount pins the module.
 */
#include <linux/dcache.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fs_context.h>
#include <linux/kdev_t.h>
#include <linux/magic.h>
#include <linux/major.h>
#include <linux/module.h>
#include <linux/mount.h>
#include <linux/pseudo_fs.h>
#include <linux/slab.h>
#include <linux/statfs.h>

#include "remote.h"
#include "../net/socket.h"
#include "../task/syscall_guard.h"

static struct vfsmount *mount;
static int mount_users;

/*
 * A program expects the end of file, and the release of its locks, once close(2) has returned. An
 * exit takes longer to reach the home than the close does, and terminals have rules of their own.
 */
static bool proxy_close_is_synchronous(const struct holon_proxy_inode *r)
{
	if ((current->flags & PF_KTHREAD) || r->info.kind == KPI_FILE_TTY)
		return false;
	return r->lock_file || (!(current->flags & PF_EXITING) && holon_syscall_is_away());
}

static void evict(struct inode *inode)
{
	struct holon_proxy_inode *r = inode->i_private;

	truncate_inode_pages_final(&inode->i_data);
	clear_inode(inode);
	if (!r)
		return; /* the root */
	if (proxy_close_is_synchronous(r))
		kapi_socket_close(r->ctx);
	kapi_proxy_release(r->ctx);
	if (r->lock_file)
		fput(r->lock_file);
	kfree(r);
	simple_release_fs(&mount, &mount_users);
}

static int proxy_inode_statfs(struct dentry *dentry, struct kstatfs *out)
{
	const struct holon_proxy_inode *r = d_inode(dentry)->i_private;

	if (r && !kapi_proxy_control(r->ctx, KPI_CONTROL_STATFS, (u8 *)out, sizeof(*out)))
		return 0;
	/* The holder is lost, or has cluster version 8. */
	simple_statfs(dentry, out);
	if (!r)
		return 0;
	out->f_fsid = u64_to_fsid(r->info.dev);
	if (r->info.kind == KPI_FILE_PIPE)
		out->f_type = PIPEFS_MAGIC;
	else if (r->info.kind == KPI_FILE_ANON)
		out->f_type = ANON_INODE_FS_MAGIC;
	else if (r->info.kind == KPI_FILE_TTY && imajor(d_inode(dentry)) == UNIX98_PTY_SLAVE_MAJOR)
		out->f_type = DEVPTS_SUPER_MAGIC;
	else if (r->info.kind == KPI_FILE_DELETED && strstarts(r->name, "/memfd:"))
		out->f_type = TMPFS_MAGIC;
	return 0;
}

static const struct super_operations super_ops = {
	.statfs = proxy_inode_statfs,
	.drop_inode = inode_just_drop,
	.evict_inode = evict,
};

static char *dname(struct dentry *dentry, char *buf, int len)
{
	const struct holon_proxy_inode *r = d_inode(dentry)->i_private;
	const char *name = r ? r->name : "holon:";
	int need = strlen(name) + 1;

	if (need > len)
		return ERR_PTR(-ENAMETOOLONG);
	return memcpy(buf + len - need, name, need);
}

static const struct dentry_operations dentry_ops = {
	.d_dname = dname,
};

static int init_context(struct fs_context *fc)
{
	struct pseudo_fs_context *ctx = init_pseudo(fc, HOLON_PROXY_MAGIC);

	if (!ctx)
		return -ENOMEM;
	ctx->ops = &super_ops;
	ctx->dops = &dentry_ops;
	ctx->xattr = holon_proxy_xattr_handlers;
	fc->sb_flags |= SB_POSIXACL;
	fc->s_iflags |= SB_I_NOEXEC;
	fc->s_iflags &= ~SB_I_NODEV; /* /dev/stdout of a terminal can be opened */
	return 0;
}

struct file_system_type holon_proxy_fs_type = {
	.owner = THIS_MODULE,
	.name = "holon",
	.init_fs_context = init_context,
	.kill_sb = kill_anon_super,
};

void *kpi_proxy_ctx(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (holon_is_proxy_file(file))
		return holon_proxy_inode_of(file)->ctx;
	return holon_proxy_socket_ctx(file);
}

static void proxy_inode_init(struct inode *inode, const struct kpi_file_info *info)
{
	inode->i_ino = info->ino;
	inode->i_mode = info->mode;
	inode->i_rdev = new_decode_dev(info->rdev);
	inode->i_uid = make_kuid(&init_user_ns, info->uid);
	inode->i_gid = make_kgid(&init_user_ns, info->gid);
	inode->i_flags |= S_PRIVATE | S_NOATIME | S_NOCMTIME;
	inode->i_acl = ACL_DONT_CACHE;
	inode->i_default_acl = ACL_DONT_CACHE;
	simple_inode_init_ts(inode);
	inode->i_op = &holon_proxy_inode_ops;
	inode->i_fop = S_ISREG(info->mode) ? &holon_proxy_disk_ops : &holon_proxy_stream_ops;
}

static struct inode *proxy_inode_new(void *ctx, const struct kpi_file_info *info, const char *name)
{
	struct holon_proxy_inode *r = kzalloc(struct_size(r, name, strlen(name) + 1), GFP_KERNEL);
	struct inode *inode;

	if (!r || simple_pin_fs(&holon_proxy_fs_type, &mount, &mount_users))
		goto no_mount;
	inode = new_inode(mount->mnt_sb);
	if (!inode)
		goto no_inode;
	r->ctx = ctx;
	r->info = *info;
	strcpy(r->name, name);
	inode->i_private = r;
	proxy_inode_init(inode, info);
	return inode;
no_inode:
	simple_release_fs(&mount, &mount_users);
no_mount:
	kfree(r);
	kapi_proxy_release(ctx);
	return NULL;
}

int kpi_proxy_new(void *ctx, const struct kpi_file_info *info, const char *name, u32 flags,
		  struct kpi_file **out)
{
	struct inode *inode;
	struct file *file;

	if (info->kind == KPI_FILE_SOCKET)
		return holon_proxy_socket_new(ctx, info, flags, out);
	inode = proxy_inode_new(ctx, info, name);
	if (!inode)
		return -ENOMEM;
	file = alloc_file_pseudo(inode, mount, "", flags, inode->i_fop);
	if (IS_ERR(file)) {
		/* Eviction drops the inode's reference to the mount, which must outlive iput(). */
		struct vfsmount *held = mntget(mount);

		iput(inode);
		mntput(held);
		return PTR_ERR(file);
	}
	__module_get(THIS_MODULE); /* the last fput() drops a reference to f_op->owner */
	holon_proxy_inode_of(file)->first = file;
	file->f_op->open(inode, file);
	*out = (struct kpi_file *)file;
	return 0;
}
