// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Attributes, locks and mappings of proxy files.
 *
 * A change needs the caller's credentials and a thread that may block, which the holonfs
 * server provides. So holonfs adopts the home's open file, and the operation is made on that file.
 * Unless a lock or a mapping needs it, it is closed again at once, because holonfs would count it
 * as a writer of this node.
 */
#include <linux/filelock.h>
#include <linux/stat.h>
#include <linux/xattr.h>

#include "remote.h"
#include "../fs/internal.h"

/* Fails with `unsupported` unless the proxy is for a regular file of the caller's home. */
static struct file *proxy_adopt(const struct holon_proxy_inode *r, int unsupported)
{
	struct file *root __free(fput) = NULL;
	struct kpi_file *adopted;
	u32 slot;
	u64 id;
	int rc;

	if (!r || !S_ISREG(r->info.mode) || !current->fs || !kapi_proxy_is_on_home(r->ctx))
		return ERR_PTR(unsupported);
	root = filp_open("/", O_PATH, 0);
	if (IS_ERR(root))
		return ERR_CAST(root);
	kapi_proxy_ident(r->ctx, &slot, &id);
	rc = kpi_fs_adopt((struct kpi_file *)root, id, (r->info.flags & O_ACCMODE) | O_LARGEFILE,
			  &adopted);
	return rc ? ERR_PTR(rc) : (struct file *)adopted;
}

/* A memfd is refused, because the home has not called kpi_shm_prepare() for one that it serves. */
int kpi_proxy_adopt_for_stores(struct kpi_file *f, struct kpi_file **out)
{
	struct file *file = (struct file *)f, *adopted;

	if (file->f_op != &holon_proxy_disk_ops || (~file->f_mode & (FMODE_READ | FMODE_WRITE)) ||
	    strstarts(holon_proxy_inode_of(file)->name, "/memfd:"))
		return -ENODEV;
	adopted = proxy_adopt(holon_proxy_inode_of(file), -ENODEV);
	if (IS_ERR(adopted))
		return PTR_ERR(adopted);
	*out = (struct kpi_file *)adopted;
	return 0;
}

/* A POSIX lock lasts only as long as the adopted file, so the proxy keeps that one. */
int holon_proxy_lock(struct file *file, int cmd, struct file_lock *lock)
{
	struct holon_proxy_inode *r = holon_proxy_inode_of(file);
	struct file *adopted = READ_ONCE(r->lock_file);

	if (!adopted) {
		adopted = proxy_adopt(r, -ENOLCK);
		if (IS_ERR(adopted))
			return PTR_ERR(adopted);
		if (cmpxchg(&r->lock_file, NULL, adopted))
			fput(adopted);
	}
	return holonfs_file_fops.lock(r->lock_file, cmd, lock);
}

struct kpi_file *kpi_proxy_lock_file(struct kpi_file *f)
{
	struct file *file = (struct file *)f;

	if (file->f_op != &holon_proxy_disk_ops)
		return NULL;
	return (struct kpi_file *)READ_ONCE(holon_proxy_inode_of(file)->lock_file);
}

int holon_proxy_flush(struct file *file, fl_owner_t owner)
{
	struct file *adopted = READ_ONCE(holon_proxy_inode_of(file)->lock_file);

	return adopted ? adopted->f_op->flush(adopted, owner) : 0;
}

long holon_proxy_fallocate(struct file *file, int mode, loff_t offset, loff_t len)
{
	struct file *adopted __free(fput) = proxy_adopt(holon_proxy_inode_of(file), -EOPNOTSUPP);

	return PTR_ERR_OR_ZERO(adopted) ?: adopted->f_op->fallocate(adopted, mode, offset, len);
}

/* The VFS checks some permissions against the proxy's own inode. */
static int proxy_refresh(struct inode *inode, struct stat *now)
{
	const struct holon_proxy_inode *r = inode->i_private;
	const s64 rc = kapi_proxy_control(r->ctx, KPI_CONTROL_STAT, (u8 *)now, sizeof(*now));

	if (rc < 0 || now->st_size < 0)
		return -EIO;
	guard(spinlock)(&inode->i_lock);
	inode->i_mode = S_IFREG | (now->st_mode & S_IALLUGO);
	inode->i_uid = KUIDT_INIT(now->st_uid);
	inode->i_gid = KGIDT_INIT(now->st_gid);
	return 0;
}

static int proxy_file_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat,
			      u32 mask, unsigned int flags)
{
	struct inode *inode = d_inode(path->dentry);
	struct holon_proxy_inode *r = inode->i_private;
	struct kpi_file_info info = r->info;
	struct stat now;
	const bool is_complete = S_ISREG(inode->i_mode) && !proxy_refresh(inode, &now);

	generic_fillattr(idmap, mask, inode, stat);
	if (is_complete) {
		info = (struct kpi_file_info){ .dev = now.st_dev, .nlink = now.st_nlink,
					       .size = now.st_size, .blksize = now.st_blksize };
		stat->ino = now.st_ino;
		stat->blocks = now.st_blocks;
		stat->atime = (struct timespec64){ now.st_atime, now.st_atime_nsec };
		stat->mtime = (struct timespec64){ now.st_mtime, now.st_mtime_nsec };
		stat->ctime = (struct timespec64){ now.st_ctime, now.st_ctime_nsec };
	} else {
		kapi_proxy_stat(r->ctx, &info); /* on failure, keep the values from the open */
	}
	stat->dev = new_decode_dev(info.dev);
	stat->nlink = info.nlink;
	stat->size = info.size;
	stat->blksize = info.blksize;
	if (info.kind == KPI_FILE_ANON)
		stat->mode &= ~S_IFMT;
	return 0;
}

static int proxy_file_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	struct inode *inode = d_inode(dentry);
	struct file *adopted __free(fput) = NULL;
	struct iattr change = *attr;
	struct stat now;
	int rc;

	if (!S_ISREG(inode->i_mode) && kpi_syscall_guarded())
		return kapi_syscall_open_at_home();
	adopted = proxy_adopt(inode->i_private, -EPERM);
	if (IS_ERR(adopted))
		return PTR_ERR(adopted);
	change.ia_file = adopted;
	rc = inode_lock_killable(file_inode(adopted));
	if (rc)
		return rc;
	rc = holonfs_setattr(idmap, adopted->f_path.dentry, &change);
	inode_unlock(file_inode(adopted));
	if (!rc && (attr->ia_valid & (ATTR_MODE | ATTR_UID | ATTR_GID)))
		proxy_refresh(inode, &now);
	return rc;
}

static int proxy_get_xattr(const struct xattr_handler *handler, struct dentry *dentry,
			   struct inode *inode, const char *name, void *out, size_t len)
{
	struct file *adopted __free(fput) = proxy_adopt(inode->i_private, -EOPNOTSUPP);

	return PTR_ERR_OR_ZERO(adopted) ?:
	       __vfs_getxattr(adopted->f_path.dentry, file_inode(adopted), name, out, len);
}

static int proxy_set_xattr(const struct xattr_handler *handler, struct mnt_idmap *idmap,
			   struct dentry *dentry, struct inode *inode, const char *name,
			   const void *value, size_t len, int flags)
{
	struct file *adopted __free(fput) = proxy_adopt(inode->i_private, -EOPNOTSUPP);

	if (IS_ERR(adopted))
		return PTR_ERR(adopted);
	dentry = adopted->f_path.dentry;
	return value ? __vfs_setxattr(idmap, dentry, d_inode(dentry), name, value, len, flags) :
		       __vfs_removexattr(idmap, dentry, name);
}

static const struct xattr_handler proxy_xattr_handler = {
	.prefix = "",
	.get = proxy_get_xattr,
	.set = proxy_set_xattr,
};

const struct xattr_handler *const holon_proxy_xattr_handlers[] = { &proxy_xattr_handler, NULL };

static ssize_t proxy_list_xattrs(struct dentry *dentry, char *out, size_t len)
{
	struct file *adopted __free(fput) = NULL;

	if (!d_is_reg(dentry))
		return 0;
	adopted = proxy_adopt(d_inode(dentry)->i_private, -EOPNOTSUPP);
	return PTR_ERR_OR_ZERO(adopted) ?: holonfs_listxattr(adopted->f_path.dentry, out, len);
}

static struct posix_acl *proxy_get_acl(struct mnt_idmap *idmap, struct dentry *dentry, int type)
{
	struct file *adopted __free(fput) = proxy_adopt(d_inode(dentry)->i_private, -EOPNOTSUPP);

	if (IS_ERR(adopted))
		return ERR_CAST(adopted);
	return holonfs_get_acl(idmap, adopted->f_path.dentry, type);
}

static int proxy_set_acl(struct mnt_idmap *idmap, struct dentry *dentry, struct posix_acl *acl,
			 int type)
{
	struct file *adopted __free(fput) = proxy_adopt(d_inode(dentry)->i_private, -EOPNOTSUPP);

	if (IS_ERR(adopted))
		return PTR_ERR(adopted);
	return holonfs_set_acl(idmap, adopted->f_path.dentry, acl, type);
}

const struct inode_operations holon_proxy_inode_ops = {
	.getattr = proxy_file_getattr,
	.setattr = proxy_file_setattr,
	.listxattr = proxy_list_xattrs,
	.get_inode_acl = holonfs_no_acl,
	.get_acl = proxy_get_acl,
	.set_acl = proxy_set_acl,
};
