// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Attributes, permission checks, extended attributes and symbolic links of holonfs. */
#include <linux/mm.h>
#include <linux/posix_acl.h>
#include <linux/posix_acl_xattr.h>
#include <linux/xattr.h>

#include "internal.h"

int holonfs_permission(struct mnt_idmap *idmap, struct inode *inode, int mask)
{
	struct kpi_op op = { .code = KPI_OP_ACCESS };
	bool is_dir = S_ISDIR(inode->i_mode);
	u32 unknown = KPI_ATTR_ACL;
	s64 lease;

	if (holonfs_is_watching(mask))
		return holonfs_watch(inode);
	op.flags = mask & (MAY_READ | MAY_WRITE | MAY_EXEC);
	/* An open is checked in ->open(). */
	if (!op.flags || (mask & MAY_OPEN))
		return 0;
	/* The home checks the rename of a directory, where errors about the target come first. */
	if (is_dir && mask == MAY_WRITE && holonfs_is_renaming())
		return 0;
	op.flags |= mask & MAY_ACCESS;
	/* It checks changes to a directory too, but EACCES must precede the VFS's other errors. */
	if (is_dir && mask == (MAY_WRITE | MAY_EXEC) && !(HOLONFS_I(inode)->flags & unknown) &&
	    !generic_permission(idmap, inode, mask))
		return 0;
	if (!is_dir && (mask & MAY_EXEC))
		unknown |= KPI_ATTR_NOEXEC;
	/* No lease is recalled when the home's mount becomes read-only. */
	lease = mask & MAY_WRITE ? 0 : holonfs_perm_lease(inode, !(mask & MAY_NOT_BLOCK));
	if (lease < 0)
		return lease;
	if (lease && !(HOLONFS_I(inode)->flags & unknown))
		return generic_permission(idmap, inode, mask);
	return mask & MAY_NOT_BLOCK ? -ECHILD : holonfs_call(inode, NULL, &op);
}

int holonfs_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat, u32 mask,
		    unsigned int flags)
{
	struct timespec64 *times[] = { &stat->atime, &stat->mtime, &stat->ctime, &stat->btime };
	struct inode *inode = d_inode(path->dentry);
	int rc = flags & AT_STATX_DONT_SYNC ? 0 : holonfs_refresh(inode);
	struct kpi_attr attr;

	kapi_inode_attr(holonfs_priv(inode), &attr);
	stat->result_mask = attr.mask & (STATX_BASIC_STATS | STATX_BTIME);
	stat->ino = attr.ino;
	stat->size = attr.size;
	stat->blocks = attr.blocks;
	stat->attributes = attr.attributes;
	stat->attributes_mask = attr.attributes_mask;
	stat->mode = (inode->i_mode & S_IFMT) | (attr.mode & S_IALLUGO);
	stat->nlink = attr.nlink;
	stat->uid = KUIDT_INIT(attr.uid);
	stat->gid = KGIDT_INIT(attr.gid);
	stat->dev = new_decode_dev(attr.dev);
	stat->rdev = new_decode_dev(attr.rdev);
	stat->blksize = attr.blksize;
	for (int i = 0; i < ARRAY_SIZE(times); i++)
		*times[i] = (struct timespec64){ attr.seconds[i], attr.nanos[i] };
	return rc;
}

static void holonfs_put_time(u64 *args, struct timespec64 time, bool changes, bool is_given)
{
	args[0] = time.tv_sec;
	args[1] = !changes ? UTIME_OMIT : is_given ? time.tv_nsec : UTIME_NOW;
}

/* Reconstructs the original system call, so that the home applies its side effects itself. */
int holonfs_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	struct inode *inode = d_inode(dentry);
	unsigned int valid = attr->ia_valid;
	struct file *file = NULL;
	struct kpi_op op = {};
	int rc = 0;

	if (valid & ATTR_SIZE) {
		op = (struct kpi_op){ .code = KPI_OP_TRUNCATE, .args = { attr->ia_size } };
		if ((valid & ATTR_FILE) && (attr->ia_file->f_mode & FMODE_WRITE))
			file = attr->ia_file;
		if (attr->ia_size > rlimit(RLIMIT_FSIZE))
			rc = holonfs_refresh(inode) ?: inode_newsize_ok(inode, attr->ia_size);
	} else if (valid & (ATTR_ATIME | ATTR_MTIME)) {
		op.code = KPI_OP_UTIMES;
		holonfs_put_time(op.args, attr->ia_atime, valid & ATTR_ATIME,
				 valid & ATTR_ATIME_SET);
		holonfs_put_time(op.args + 2, attr->ia_mtime, valid & ATTR_MTIME,
				 valid & ATTR_MTIME_SET);
	} else if ((valid & ATTR_MODE) && !(valid & (ATTR_KILL_SUID | ATTR_KILL_SGID))) {
		op = (struct kpi_op){ .code = KPI_OP_CHMOD, .args = { attr->ia_mode & S_IALLUGO } };
	} else {
		op.code = KPI_OP_CHOWN;
		op.args[0] = valid & ATTR_UID ? __kuid_val(attr->ia_uid) : U32_MAX;
		op.args[1] = valid & ATTR_GID ? __kgid_val(attr->ia_gid) : U32_MAX;
	}
	rc = rc ?: holonfs_change(inode, file, &op);
	/* A recall leaves the pages that private mappings have written. */
	if (!rc && (valid & ATTR_SIZE))
		unmap_mapping_range(inode->i_mapping, PAGE_ALIGN(attr->ia_size), 0, true);
	return rc;
}

static int holonfs_get_xattr(const struct xattr_handler *handler, struct dentry *dentry,
			     struct inode *inode, const char *name, void *out, size_t len)
{
	struct kpi_op op = { .code = KPI_OP_GET_XATTR, .name = name, .name_len = strlen(name),
			     .out = out, .out_len = len };
	s64 rc = holonfs_call(inode, NULL, &op);

	return rc > XATTR_SIZE_MAX ? -E2BIG : rc;
}

static int holonfs_set_xattr(const struct xattr_handler *handler, struct mnt_idmap *idmap,
			     struct dentry *dentry, struct inode *inode, const char *name,
			     const void *value, size_t len, int flags)
{
	struct kpi_op op = { .code = value ? KPI_OP_SET_XATTR : KPI_OP_REMOVE_XATTR, .flags = flags,
			     .name = name, .name_len = strlen(name),
			     .data = value, .data_len = len };

	return holonfs_change(inode, NULL, &op);
}

static const struct xattr_handler holonfs_xattr_handler = {
	.prefix = "",
	.get = holonfs_get_xattr,
	.set = holonfs_set_xattr,
};

const struct xattr_handler *const holonfs_xattr_handlers[] = { &holonfs_xattr_handler, NULL };

ssize_t holonfs_listxattr(struct dentry *dentry, char *out, size_t len)
{
	return holonfs_get_xattr(NULL, dentry, d_inode(dentry), "", out, len);
}

/* For generic_permission(), which is called only for files without an ACL. */
struct posix_acl *holonfs_no_acl(struct inode *inode, int type, bool rcu)
{
	return NULL;
}

struct posix_acl *holonfs_get_acl(struct mnt_idmap *idmap, struct dentry *dentry, int type)
{
	void *value __free(kvfree) = kvmalloc(XATTR_SIZE_MAX, GFP_KERNEL);
	int len = -ENOMEM;

	if (value)
		len = holonfs_get_xattr(NULL, dentry, d_inode(dentry), posix_acl_xattr_name(type),
					value, XATTR_SIZE_MAX);
	return len < 0 ? ERR_PTR(len) : posix_acl_from_xattr(&init_user_ns, value, len);
}

int holonfs_set_acl(struct mnt_idmap *idmap, struct dentry *dentry, struct posix_acl *acl, int type)
{
	void *value __free(kfree) = NULL;
	size_t len = 0;

	if (acl) {
		value = posix_acl_to_xattr(&init_user_ns, acl, &len, GFP_KERNEL);
		if (!value)
			return -ENOMEM;
	}
	return holonfs_set_xattr(NULL, idmap, dentry, d_inode(dentry), posix_acl_xattr_name(type),
				 value, len, 0);
}

/* Returns the target of a link in a new allocation. */
static char *holonfs_fetch_link(struct inode *inode)
{
	char *buffer __free(kfree) = kmalloc(PATH_MAX, GFP_KERNEL);
	struct kpi_op op = { .code = KPI_OP_READLINK, .out = buffer, .out_len = PATH_MAX - 1 };
	s64 len = buffer ? holonfs_call(inode, NULL, &op) : -ENOMEM;

	if (len < 0)
		return ERR_PTR(len);
	return kmemdup_nul(buffer, len, GFP_KERNEL_ACCOUNT) ?: ERR_PTR(-ENOMEM);
}

/* A link's target never changes, so the VFS may follow i_link from then on without asking us. */
static const char *holonfs_get_link(struct dentry *dentry, struct inode *inode,
				    struct delayed_call *done)
{
	char *target;

	if (!dentry)
		return ERR_PTR(-ECHILD);
	if (HOLONFS_I(inode)->flags & KPI_ATTR_NOSYMFOLLOW)
		return ERR_PTR(-ELOOP);
	target = holonfs_fetch_link(inode);
	if (IS_ERR(target))
		return target;
	if (cmpxchg(&inode->i_link, NULL, target))
		kfree(target);
	return inode->i_link;
}

/* A link that must not be followed can still be read, but its target stays out of i_link. */
static int holonfs_readlink(struct dentry *dentry, char __user *out, int room)
{
	struct inode *inode = d_inode(dentry);
	const char *target = READ_ONCE(inode->i_link);
	char *fetched __free(kfree) = NULL;
	int len;

	if (!target && (HOLONFS_I(inode)->flags & KPI_ATTR_NOSYMFOLLOW))
		target = fetched = holonfs_fetch_link(inode);
	else if (!target)
		target = holonfs_get_link(dentry, inode, NULL);
	if (IS_ERR(target))
		return PTR_ERR(target);
	len = min_t(size_t, strlen(target), room);
	return copy_to_user(out, target, len) ? -EFAULT : len;
}

const struct inode_operations holonfs_file_iops = {
	.permission = holonfs_permission,
	.getattr = holonfs_getattr,
	.setattr = holonfs_setattr,
	.listxattr = holonfs_listxattr,
	.get_inode_acl = holonfs_no_acl,
	.get_acl = holonfs_get_acl,
	.set_acl = holonfs_set_acl,
};

const struct inode_operations holonfs_link_iops = {
	.permission = holonfs_permission,
	.getattr = holonfs_getattr,
	.setattr = holonfs_setattr,
	.listxattr = holonfs_listxattr,
	.get_inode_acl = holonfs_no_acl,
	.get_link = holonfs_get_link,
	.readlink = holonfs_readlink,
};
