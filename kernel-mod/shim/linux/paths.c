// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Which file a path leads to, and what tells it from another one. */
#include <linux/cred.h>
#include <linux/err.h>
#include <linux/exportfs.h>
#include <linux/file.h>
#include <linux/fs.h>
#include <linux/fs_struct.h>
#include <linux/mm.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/sched/mm.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/stat.h>

#include "kpi.h"

static struct file *file_at(struct kpi_file *f)
{
	return (struct file *)f;
}

int kpi_file_inode(struct kpi_file *file, struct kpi_inode *out)
{
	struct kstat stat;
	int rc = vfs_getattr(&file_at(file)->f_path, &stat, STATX_INO | STATX_BTIME,
			     AT_STATX_DONT_SYNC);

	memset(out, 0, sizeof(*out));
	if (rc)
		return rc;
	out->number = stat.ino;
	if (stat.result_mask & STATX_BTIME)
		out->born_ns = timespec64_to_ns(&stat.btime);
	return 0;
}

/* Any path of the task's own root: links are not followed, for d_path gives none. */
static int look_up(struct task_struct *task, const char *name, u32 flags, struct path *out)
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
		    bool ask)
{
	struct path found;
	int rc = look_up(task, name, ask ? LOOKUP_REVAL : 0, &found);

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
 * Whether something is mounted over the file or a directory that leads to it. Its path then leads
 * elsewhere, perhaps into a user's file server, for whose answer nobody should wait.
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

int kpi_file_found(struct kpi_file *file, struct task_struct *task, u32 may, bool ask)
{
	const struct cred *cred = get_task_cred(task), *before;
	char *room = kmalloc(PATH_MAX, GFP_KERNEL), *name;
	int rc = -ENOMEM;

	if (is_covered(&file_at(file)->f_path)) {
		rc = -ESTALE;
	} else if (room) {
		name = d_path(&file_at(file)->f_path, room, PATH_MAX);
		before = override_creds(cred);
		rc = IS_ERR(name) ? PTR_ERR(name) : leads_to(file_at(file), task, name, may, ask);
		revert_creds(before);
	}
	kfree(room);
	put_cred(cred);
	return rc;
}

int kpi_file_handle(struct kpi_file *file, struct task_struct *task, u32 may,
		    struct kpi_handle *out)
{
	const struct path *path = &file_at(file)->f_path;
	const struct cred *cred = get_task_cred(task), *before = override_creds(cred);
	int words = sizeof(out->bytes) / 4;
	int rc = inode_permission(mnt_idmap(path->mnt), d_inode(path->dentry), may);

	revert_creds(before);
	put_cred(cred);
	if (rc)
		return rc;
	memset(out, 0, sizeof(*out));
	rc = exportfs_encode_fh(path->dentry, (struct fid *)out->bytes, &words, 0);
	if (rc < 0 || rc == FILEID_INVALID)
		return -EOPNOTSUPP;
	out->kind = rc;
	out->len = words * 4;
	return 0;
}

s64 kpi_file_mount(struct kpi_file *file, u8 *out, size_t len)
{
	struct vfsmount *mnt = file_at(file)->f_path.mnt;
	const struct path root = { .mnt = mnt, .dentry = mnt->mnt_root };
	char *p = d_path(&root, out, len);
	s64 n;

	if (IS_ERR(p))
		return PTR_ERR(p);
	n = strlen(p);
	memmove(out, p, n + 1);
	return n;
}

struct kpi_file *kpi_handle_open(struct kpi_file *mount, const struct kpi_handle *handle, u32 may,
				 u32 flags, int *err)
{
	struct path path = { .mnt = file_at(mount)->f_path.mnt };
	struct file *file;

	path.dentry = exportfs_decode_fh_raw(path.mnt, (struct fid *)handle->bytes, handle->len / 4,
					     handle->kind, 0, NULL, NULL);
	*err = path.dentry ? PTR_ERR_OR_ZERO(path.dentry) : -ESTALE;
	if (*err)
		return NULL;
	*err = S_ISREG(d_inode(path.dentry)->i_mode) ?
		       inode_permission(mnt_idmap(path.mnt), d_inode(path.dentry), may) :
		       -ESTALE;
	if (!*err) {
		file = dentry_open(&path, flags, current_cred());
		*err = PTR_ERR_OR_ZERO(file);
	}
	dput(path.dentry);
	return *err ? NULL : (struct kpi_file *)file;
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

/* Anonymous memory only: a file's could be a user's file server's, which need not answer. */
static u32 read_part(struct task_struct *task, u64 start, u64 end, u8 *out, u32 len)
{
	int n = 0;

	if (end > start)
		n = access_process_vm(task, start, out, min_t(u64, len, end - start), FOLL_ANON);
	return max(n, 0);
}

s64 kpi_task_strings(struct task_struct *task, u8 *out, u32 len)
{
	struct mm_struct *mm = get_task_mm(task);
	u64 args, args_end, env, env_end;
	u32 n;

	if (!mm)
		return -ESRCH;
	spin_lock(&mm->arg_lock);
	args = mm->arg_start;
	args_end = mm->arg_end;
	env = mm->env_start;
	env_end = mm->env_end;
	spin_unlock(&mm->arg_lock);
	mmput(mm);
	n = read_part(task, args, args_end, out, len);
	return n + read_part(task, env, env_end, out + n, len - n);
}
