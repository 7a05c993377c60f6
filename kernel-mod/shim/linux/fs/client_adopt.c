// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Opens files of holonfs that continue an open file of the home. */
#include <linux/namei.h>

#include "internal.h"

/* An open file of the home that a task is about to give to the file that it is opening. */
struct holonfs_adoption {
	struct list_head link;
	struct task_struct *task;
	void *open;
};

static LIST_HEAD(holonfs_adoptions);
static DEFINE_SPINLOCK(holonfs_adoptions_lock);

void *holonfs_take_adopted(void)
{
	struct holonfs_adoption *it;

	if (list_empty(&holonfs_adoptions))
		return NULL;
	guard(spinlock)(&holonfs_adoptions_lock);
	list_for_each_entry(it, &holonfs_adoptions, link)
		if (it->task == current)
			return xchg(&it->open, NULL);
	return NULL;
}

/*
 * The path for an adopted file: its name if that still leads to it, and otherwise an unhashed
 * dentry, which shows the name as deleted. Takes the inode over.
 */
static int holonfs_adopted_path(const struct path *root, const char *name, struct inode *inode,
				struct path *path)
{
	if (!kern_path(name, LOOKUP_NO_SYMLINKS, path)) {
		sysview_to_real(path);
		if (d_inode(path->dentry) == inode) {
			iput(inode);
			return 0;
		}
		path_put(path);
	}
	path->dentry = d_alloc_name(root->dentry, strnlen(name, NAME_MAX + 2) > NAME_MAX + 1 ?
						  kbasename(name) : name + 1);
	if (!path->dentry) {
		iput(inode);
		return -ENOMEM;
	}
	/* The home decides whether it may be linked again. */
	scoped_guard(spinlock, &inode->i_lock)
		inode_state_set(inode, I_LINKABLE);
	d_instantiate(path->dentry, inode);
	path->mnt = mntget(root->mnt);
	return 0;
}

/* Opens a file that is backed by an existing open file of the home. */
int kpi_fs_adopt(struct kpi_file *root_file, u64 id, u32 flags, struct kpi_file **out)
{
	const struct path *root = &((struct file *)root_file)->f_path;
	char *name __free(kfree) = kzalloc(PATH_MAX + 1, GFP_KERNEL);
	struct kpi_op op = { .code = KPI_OP_ADOPT, .flags = flags, .args = { id },
			     .out = name, .out_len = PATH_MAX };
	struct holonfs_adoption adoption = { .task = current };
	struct inode *inode;
	struct path path;
	void *node;
	int rc;

	if (!name || !is_holonfs(root->dentry->d_sb))
		return name ? -ESTALE : -ENOMEM;
	rc = kapi_inode_create(holonfs_priv(d_inode(root->dentry)), &op, &node, &adoption.open);
	if (rc)
		return rc;
	inode = holonfs_iget(root->dentry->d_sb, node);
	rc = PTR_ERR_OR_ZERO(inode) ?: holonfs_adopted_path(root, name, inode, &path);
	if (!rc) {
		scoped_guard(spinlock, &holonfs_adoptions_lock)
			list_add(&adoption.link, &holonfs_adoptions);
		*out = (struct kpi_file *)dentry_open(&path, flags, current_cred());
		scoped_guard(spinlock, &holonfs_adoptions_lock)
			list_del(&adoption.link);
		rc = PTR_ERR_OR_ZERO(*out);
		path_put(&path);
	}
	if (adoption.open)
		kapi_open_drop(adoption.open);
	return rc;
}
