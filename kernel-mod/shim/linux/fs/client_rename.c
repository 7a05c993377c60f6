// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Lets a rename take a single round trip. The VFS looks up both names before it calls ->rename(),
 * and in a directory that keeps changing no lease covers them.
 *
 * The target is not looked up at all unless it is in use, since the home checks it anyway. The
 * dentry of the source is assumed to be valid if it is a regular file's only one and the file has
 * not been recalled since it was found there, because the home reports renames and removals even
 * without a lease. The request says what was assumed. If the home finds otherwise, it fails with
 * ESTALE, and the VFS repeats the call with LOOKUP_REVAL, which turns both shortcuts off.
 */
#include <asm/syscall.h>
#include <linux/compat.h>
#include <linux/namei.h>

#include "internal.h"

/* The d_time of a dentry that was only assumed to be valid. No lease has this number. */
#define HOLONFS_ASSUMED ULONG_MAX
/* A cached dentry keeps its file's blocks allocated for a moment after a removal at home. */
#define HOLONFS_KEPT_SIZE_MAX SZ_1M

bool holonfs_is_renaming(void)
{
	int nr;

	if ((current->flags & (PF_KTHREAD | PF_USER_WORKER)) || in_compat_syscall())
		return false;
	nr = syscall_get_nr(current, current_pt_regs());
	return nr == __NR_rename || nr == __NR_renameat || nr == __NR_renameat2;
}

/* With RENAME_NOREPLACE, EEXIST has to come before the errors that the VFS finds by itself. */
bool holonfs_skips_target(const struct dentry *dentry, unsigned int flags)
{
	return (flags & LOOKUP_RENAME_TARGET) && !(flags & (LOOKUP_EXCL | LOOKUP_REVAL)) &&
	       dentry->d_name.len <= NAME_MAX;
}

/* Whether a cached target can be dropped, so that its lookup is skipped too. */
bool holonfs_drops_target(const struct dentry *dentry, unsigned int flags)
{
	struct inode *inode = d_inode_rcu(dentry);

	return holonfs_skips_target(dentry, flags) && d_is_reg(dentry) && d_count(dentry) == 1 &&
	       !d_mountpoint(dentry) && !inode->i_fsnotify_mask &&
	       i_size_read(inode) <= HOLONFS_KEPT_SIZE_MAX;
}

/* Notes that the home has just confirmed the file's name. */
void holonfs_confirm_name(struct inode *inode)
{
	WRITE_ONCE(HOLONFS_I(inode)->named_at, kapi_inode_recalls(holonfs_priv(inode)));
}

static bool holonfs_has_kept_name(struct inode *inode)
{
	return S_ISREG(inode->i_mode) && inode->i_nlink == 1 &&
	       !(HOLONFS_I(inode)->flags & KPI_ATTR_FOREIGN) &&
	       READ_ONCE(HOLONFS_I(inode)->named_at) == kapi_inode_recalls(holonfs_priv(inode));
}

/* Whether to keep the dentry of a file without a lease: new files are often renamed next. */
bool holonfs_expects_rename(struct inode *inode)
{
	return HOLONFS_I(inode)->is_new && i_size_read(inode) <= HOLONFS_KEPT_SIZE_MAX &&
	       holonfs_has_kept_name(inode);
}

static bool holonfs_is_exchanging(void)
{
	unsigned long args[6];

	syscall_get_arguments(current, current_pt_regs(), args);
	return syscall_get_nr(current, current_pt_regs()) == __NR_renameat2 &&
	       (args[4] & RENAME_EXCHANGE);
}

static bool holonfs_has_one_alias(struct inode *inode)
{
	guard(spinlock)(&inode->i_lock);
	return inode->i_dentry.first && !inode->i_dentry.first->next;
}

/* Whether a rename may use this dentry without a lookup. If so, marks it for holonfs_assumed(). */
bool holonfs_assume_valid(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	const unsigned int not_source = LOOKUP_RCU | LOOKUP_PARENT | LOOKUP_RENAME_TARGET;
	struct inode *inode = d_inode_rcu(dentry);

	if (!inode || (flags & (not_source | LOOKUP_REVAL)) ||
	    !holonfs_is_renaming() || !holonfs_has_kept_name(inode))
		return false;
	/* If the target were the same inode, the VFS would succeed without a request. */
	if (holonfs_is_exchanging() || !holonfs_has_one_alias(inode))
		return false;
	/* The VFS would refuse because of the cached owner, which may be out of date. */
	if ((dir->i_mode & S_ISVTX) && !uid_eq(inode->i_uid, current_fsuid()))
		return false;
	WRITE_ONCE(dentry->d_time, HOLONFS_ASSUMED);
	return true;
}

/* The handle that the home has to find under this name, or 0. */
u64 holonfs_assumed(const struct dentry *dentry)
{
	if (d_is_negative(dentry) || READ_ONCE(dentry->d_time) != HOLONFS_ASSUMED)
		return 0;
	return kapi_inode_handle(holonfs_priv(d_inode(dentry)));
}
