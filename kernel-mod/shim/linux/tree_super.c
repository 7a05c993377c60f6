// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The file system that shows a job its home's files: mounts and inodes. */
#include <linux/backing-dev.h>
#include <linux/fs_context.h>
#include <linux/fs_struct.h>
#include <linux/module.h>
#include <linux/pagemap.h>
#include <linux/slab.h>
#include <linux/statfs.h>

#include "tree_shim.h"

static struct kmem_cache *tree_inodes;

static struct inode *tree_alloc_inode(struct super_block *sb)
{
	struct tree_inode *ti = alloc_inode_sb(sb, tree_inodes, GFP_KERNEL);

	if (!ti)
		return NULL;
	memset_after(ti, 0, inode);
	return &ti->inode;
}

/* Not at the eviction: path walks use the node without a reference. */
static void tree_free_inode(struct inode *inode)
{
	if (tree_node(inode))
		kapi_node_drop(tree_node(inode));
	if (S_ISLNK(inode->i_mode))
		kfree(inode->i_link);
	kmem_cache_free(tree_inodes, TREE_I(inode));
}

void tree_take_attr(struct inode *inode)
{
	struct kpi_attr attr;
	u64 grant;

	spin_lock(&inode->i_lock);
	grant = kapi_node_rights(tree_node(inode));
	kapi_node_attr(tree_node(inode), &attr);
	inode->i_mode = (inode->i_mode & S_IFMT) | (attr.mode & S_IALLUGO);
	i_uid_write(inode, attr.uid);
	i_gid_write(inode, attr.gid);
	set_nlink(inode, attr.nlink);
	i_size_write(inode, attr.size);
	TREE_I(inode)->flags = attr.flags;
	smp_store_release(&TREE_I(inode)->grant, grant);
	spin_unlock(&inode->i_lock);
}

static s64 tree_lent(struct inode *inode, bool may_wait, u64 (*grant_of)(void *node))
{
	void *node = tree_node(inode);
	u64 grant;

	/* The term first: what renews it has ended the grants that were recalled. */
	if (!kapi_node_in_term(node)) {
		int rc = may_wait ? kapi_node_renew(node) : -ECHILD;

		if (rc)
			return rc;
	}
	grant = grant_of(node);
	if (grant && grant != smp_load_acquire(&TREE_I(inode)->grant)) {
		if (!may_wait)
			return -ECHILD;
		tree_take_attr(inode);
	}
	return grant;
}

/* The grant under which the inode is as at home now, 0 if there is none, or an error. */
s64 tree_grant(struct inode *inode, bool may_wait)
{
	return tree_lent(inode, may_wait, kapi_node_grant);
}

/* The same for its mode, owners and flags alone. */
s64 tree_rights(struct inode *inode, bool may_wait)
{
	return tree_lent(inode, may_wait, kapi_node_rights);
}

s64 tree_call(struct inode *inode, struct file *file, const struct kpi_op *op)
{
	s64 rc = file ? kapi_open_call(file->private_data, op) :
			kapi_node_call(tree_node(inode), op);

	tree_take_attr(inode);
	return rc;
}

/* Who learns of a change finds what was stored through mappings before it. */
s64 tree_change(struct inode *inode, struct file *file, const struct kpi_op *op)
{
	kpi_tree_settle(inode->i_sb);
	return tree_call(inode, file, op);
}

int tree_refresh(struct inode *inode)
{
	s64 grant = tree_grant(inode, true);

	if (grant)
		return min(grant, 0);
	return tree_call(inode, NULL, &(struct kpi_op){ .code = KPI_OP_ACCESS });
}

static void tree_dress(struct inode *inode)
{
	struct kpi_attr attr;

	kapi_node_attr(tree_node(inode), &attr);
	inode->i_ino = attr.ino;
	inode->i_mode = attr.mode;
	inode->i_flags |= S_NOATIME | S_NOCMTIME | S_NOSEC;
	inode->i_acl = ACL_DONT_CACHE;
	inode->i_default_acl = ACL_DONT_CACHE;
	inode->i_op = &tree_file_iops;
	if (S_ISREG(attr.mode)) {
		inode->i_fop = &tree_file_fops;
		inode->i_data.a_ops = &tree_aops;
	} else if (S_ISDIR(attr.mode)) {
		inode->i_op = &tree_dir_iops;
		inode->i_fop = &tree_dir_fops;
	} else if (S_ISLNK(attr.mode)) {
		inode->i_op = &tree_link_iops;
	} else {
		init_special_inode(inode, attr.mode, new_decode_dev(attr.rdev));
		inode->i_fop = &tree_stream_fops;
	}
}

struct tree_key {
	u64 handle;
	void *node;
};

static int tree_has_key(struct inode *inode, void *key)
{
	return kapi_node_handle(tree_node(inode)) == ((struct tree_key *)key)->handle;
}

static int tree_take_key(struct inode *inode, void *key)
{
	swap(TREE_I(inode)->node, ((struct tree_key *)key)->node);
	return 0;
}

/* Takes the node over. */
struct inode *tree_iget(struct super_block *sb, void *node)
{
	struct tree_key key = { kapi_node_handle(node), node };
	struct inode *inode = iget5_locked(sb, key.handle, tree_has_key, tree_take_key, &key);

	if (key.node)
		kapi_node_drop(key.node);
	if (!inode)
		return ERR_PTR(-ENOMEM);
	if (!key.node) {
		tree_dress(inode);
		unlock_new_inode(inode);
	}
	tree_take_attr(inode);
	return inode;
}

struct inode *tree_ifind(struct super_block *sb, u64 handle)
{
	return ilookup5(sb, handle, tree_has_key, &(struct tree_key){ handle });
}

/* The type is not the home's: programs would count on that one's ioctls. */
static int tree_statfs(struct dentry *dentry, struct kstatfs *out)
{
	struct kpi_statfs got = {};
	struct kpi_op op = { .code = KPI_OP_STATFS, .out = (u8 *)&got, .out_len = sizeof(got) };
	s64 rc = tree_call(d_inode(dentry), NULL, &op);

	out->f_type = TREE_MAGIC;
	out->f_bsize = got.bsize;
	out->f_frsize = got.frsize;
	out->f_blocks = got.blocks;
	out->f_bfree = got.bfree;
	out->f_bavail = got.bavail;
	out->f_files = got.files;
	out->f_ffree = got.ffree;
	out->f_fsid = u64_to_fsid(got.fsid);
	out->f_namelen = got.namelen;
	return min(rc, 0);
}

/* For the job's own processes: this machine's sync and the unmount wait for no other machine. */
static int tree_sync_fs(struct super_block *sb, int wait)
{
	scoped_guard(rcu)
		if (!wait || !current->fs || READ_ONCE(current->fs->root.dentry)->d_sb != sb)
			return 0;
	return tree_call(d_inode(sb->s_root), NULL, &(struct kpi_op){ .code = KPI_OP_SYNC_ALL });
}

static const struct super_operations tree_super_ops = {
	.alloc_inode = tree_alloc_inode,
	.free_inode = tree_free_inode,
	.drop_inode = inode_just_drop,
	.sync_fs = tree_sync_fs,
	.statfs = tree_statfs,
};

static int tree_fill_super(struct super_block *sb, struct fs_context *fc)
{
	int rc = fc->source ? super_setup_bdi(sb) : -EINVAL;
	struct inode *root;
	void *node;

	if (rc)
		return rc;
	sb->s_bdi->ra_pages = TREE_AHEAD_PAGES;
	sb->s_bdi->io_pages = TREE_AHEAD_PAGES;
	sb->s_magic = TREE_MAGIC;
	sb->s_op = &tree_super_ops;
	sb->s_xattr = tree_xattr_handlers;
	sb->s_flags |= SB_POSIXACL; /* and so the umask is left to the home */
	sb->s_maxbytes = MAX_LFS_FILESIZE;
	sb->s_blocksize = PAGE_SIZE;
	sb->s_blocksize_bits = PAGE_SHIFT;
	sb->s_time_gran = 1;
	set_default_d_op(sb, &tree_dentry_ops);
	rc = kapi_tree_mount(fc->source, strlen(fc->source), &node);
	if (rc)
		return rc;
	root = tree_iget(sb, node);
	if (IS_ERR(root))
		return PTR_ERR(root);
	sb->s_root = d_make_root(root);
	if (!sb->s_root)
		return -ENOMEM;
	kapi_tree_mounted(node, sb);
	return 0;
}

static int tree_get_tree(struct fs_context *fc)
{
	return get_tree_nodev(fc, tree_fill_super);
}

static int tree_init_context(struct fs_context *fc)
{
	static const struct fs_context_operations ops = { .get_tree = tree_get_tree };

	fc->ops = &ops;
	return 0;
}

static void tree_kill_super(struct super_block *sb)
{
	if (sb->s_root)
		kapi_tree_mounted(tree_node(d_inode(sb->s_root)), NULL);
	kill_anon_super(sb);
}

static struct file_system_type tree_type = {
	.owner = THIS_MODULE,
	.name = "holonfs",
	.init_fs_context = tree_init_context,
	.kill_sb = tree_kill_super,
};

static void tree_init_once(void *ti)
{
	inode_init_once(&((struct tree_inode *)ti)->inode);
}

int kpi_tree_register(void)
{
	int rc;

	tree_inodes = kmem_cache_create("holon_inode", sizeof(struct tree_inode), 0,
					SLAB_RECLAIM_ACCOUNT | SLAB_ACCOUNT, tree_init_once);
	rc = tree_inodes ? register_filesystem(&tree_type) : -ENOMEM;
	if (rc)
		kmem_cache_destroy(tree_inodes);
	return rc;
}

void kpi_tree_unregister(void)
{
	unregister_filesystem(&tree_type);
	rcu_barrier();
	kmem_cache_destroy(tree_inodes);
}

void kpi_tree_shrink(struct super_block *sb)
{
	shrink_dcache_sb(sb);
}

bool kpi_tree_caller(struct kpi_caller *out)
{
	const struct cred *cred = current_cred();

	if ((current->flags & PF_KTHREAD) && cred == current_real_cred())
		return false;
	out->caps = cred->user_ns == &init_user_ns ? cred->cap_effective.val : 0;
	out->uid = __kuid_val(cred->fsuid);
	out->gid = __kgid_val(cred->fsgid);
	out->umask = current->fs ? current_umask() : 0;
	out->groups_count = cred->group_info->ngroups;
	out->groups = (const u32 *)cred->group_info->gid;
	return true;
}
