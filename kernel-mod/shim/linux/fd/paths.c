// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Checking that a path still leads to an open file, and identifying that file. */
#include <linux/cred.h>
#include <linux/err.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/stat.h>
#include <linux/xattr.h>

#include "remote.h"
#include "../fs/internal.h"

static struct file *file_at(struct kpi_file *f)
{
	return (struct file *)f;
}

/*
 * Reads the identity of the file that a placeholder represents; see IDENTITY_ATTRIBUTE in
 * uapi/src/relocate.rs. The sticky bit spares all other files the lookup. The caller may have the
 * credentials of a user, who cannot read trusted attributes, so permissions are not checked.
 */
static bool placeholder_identity(const struct file *file, struct kpi_inode *out)
{
	struct inode *inode = file_inode(file);

	return (inode->i_mode & S_ISVTX) && !is_holonfs(inode->i_sb) &&
	       inode->i_sb->s_magic != FUSE_SUPER_MAGIC &&
	       __vfs_getxattr(file->f_path.dentry, inode, XATTR_TRUSTED_PREFIX "holon.identity",
			      out, sizeof(*out)) == sizeof(*out);
}

int kpi_file_inode(struct kpi_file *file, struct kpi_inode *out)
{
	struct kstat stat;
	int rc;

	if (placeholder_identity(file_at(file), out))
		return 0;
	rc = vfs_getattr(&file_at(file)->f_path, &stat, STATX_INO | STATX_BTIME,
			 AT_STATX_DONT_SYNC);
	memset(out, 0, sizeof(*out));
	if (rc)
		return rc;
	out->number = stat.ino;
	if (stat.result_mask & STATX_BTIME)
		out->born_ns = timespec64_to_ns(&stat.btime);
	return 0;
}

/* Looks up a path under the task's root. d_path() returns no symlinks, so none is followed. */
int holon_task_look_up(struct task_struct *task, const char *name, u32 flags, struct path *out)
{
	struct path root = {};
	int rc;

	task_lock(task);
	if (task->fs)
		get_fs_root(task->fs, &root);
	task_unlock(task);
	if (!root.mnt)
		return -ESRCH;
	rc = vfs_path_lookup(root.dentry, root.mnt, name, LOOKUP_NO_SYMLINKS | flags, out);
	path_put(&root);
	return rc;
}

static int leads_to(struct file *file, struct task_struct *task, const char *name, u32 may,
		    bool revalidate)
{
	struct path found;
	int rc = holon_task_look_up(task, name, revalidate ? LOOKUP_REVAL : 0, &found);

	if (rc)
		return rc;
	if (d_backing_inode(found.dentry) != file_inode(file))
		rc = -ESTALE;
	else if (may)
		rc = inode_permission(mnt_idmap(found.mnt), d_backing_inode(found.dentry), may);
	path_put(&found);
	return rc;
}

/*
 * Whether something is mounted over the file or one of its ancestors. Its path then leads
 * elsewhere, possibly into a user's FUSE server, which could block the lookup indefinitely.
 */
static bool is_covered(const struct path *file)
{
	struct path at = *file;
	struct dentry *up;
	bool covered;

	path_get(&at);
	while (!(covered = path_is_mountpoint(&at))) {
		while (at.dentry == at.mnt->mnt_root)
			if (!follow_up(&at))
				goto out;
		if (IS_ROOT(at.dentry))
			break;
		up = dget_parent(at.dentry);
		dput(at.dentry);
		at.dentry = up;
	}
out:
	path_put(&at);
	return covered;
}

int kpi_file_found(struct kpi_file *file, struct task_struct *task, u32 may, bool revalidate)
{
	const struct cred *cred = get_task_cred(task), *before;
	char *buf = kmalloc(PATH_MAX, GFP_KERNEL), *name;
	int rc = -ENOMEM;

	if (is_covered(&file_at(file)->f_path)) {
		rc = -ESTALE;
	} else if (buf) {
		name = d_path(&file_at(file)->f_path, buf, PATH_MAX);
		before = override_creds(cred);
		rc = IS_ERR(name) ? PTR_ERR(name) :
				    leads_to(file_at(file), task, name, may, revalidate);
		revert_creds(before);
	}
	kfree(buf);
	put_cred(cred);
	return rc;
}

struct kpi_file *kpi_task_cwd(struct task_struct *task, int *err)
{
	struct path cwd = {};
	struct file *file;

	task_lock(task);
	if (task->fs)
		get_fs_pwd(task->fs, &cwd);
	task_unlock(task);
	*err = -ESRCH;
	if (!cwd.mnt)
		return NULL;
	file = dentry_open(&cwd, O_PATH, current_cred());
	path_put(&cwd);
	*err = PTR_ERR_OR_ZERO(file);
	return *err ? NULL : (struct kpi_file *)file;
}
