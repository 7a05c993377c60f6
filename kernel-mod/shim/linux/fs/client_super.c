// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The superblock and the inodes of holonfs. */
#include <asm/syscall.h>
#include <linux/backing-dev.h>
#include <linux/compat.h>
#include <linux/file.h>
#include <linux/fs_context.h>
#include <linux/fs_struct.h>
#include <linux/magic.h>
#include <linux/module.h>
#include <linux/pagemap.h>
#include <linux/slab.h>
#include <linux/statfs.h>

#include "internal.h"

/* The share of the node's dirty page limit that one job may use, in percent. */
#define TREE_DIRTY_RATIO 5
/* The files that one job writes back at once. */
#define TREE_WRITERS_MAX 64

static struct kmem_cache *tree_inodes;
static struct workqueue_struct *tree_unpins;

bool kpi_tree_pin(struct super_block *sb)
{
	return atomic_inc_not_zero(&sb->s_active);
}

static void tree_last_unpin(struct work_struct *work)
{
	deactivate_super(container_of(work, struct tree_super, last_unpin)->sb);
}

/*
 * The last reference shuts the file system down, which takes s_umount and waits for the flusher.
 * Callers may hold that lock or be the flusher, so a work item does it.
 */
void kpi_tree_unpin(struct super_block *sb)
{
	if (!atomic_add_unless(&sb->s_active, -1, 1))
		queue_work(tree_unpins, &TREE_SB(sb)->last_unpin);
}

/* Keeps an inode and its superblock for work that outlives the calling task. */
bool tree_pin_inode(struct inode *inode)
{
	if (!kpi_tree_pin(inode->i_sb))
		return false;
	if (igrab(inode))
		return true;
	kpi_tree_unpin(inode->i_sb);
	return false;
}

void tree_unpin_inode(struct inode *inode)
{
	struct super_block *sb = inode->i_sb;

	iput(inode);
	kpi_tree_unpin(sb);
}

static struct inode *tree_alloc_inode(struct super_block *sb)
{
	struct tree_inode *ti = alloc_inode_sb(sb, tree_inodes, GFP_KERNEL);

	if (!ti)
		return NULL;
	memset_after(ti, 0, inode);
	tree_writeback_init_inode(ti);
	return &ti->inode;
}

/* The Rust state must survive eviction, because RCU path walks use it without a reference. */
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

	/* Check the term first: its renewal delivers the recalls that may end the lease. */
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

/* Returns the number of the lease that makes the inode's attributes valid, 0 if none, or -errno. */
s64 tree_grant(struct inode *inode, bool may_wait)
{
	return tree_lent(inode, may_wait, kapi_node_grant);
}

/* The same, but a lease on only the mode, owner and flags is enough. */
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

/* Writes back dirty pages first, so that a process that sees the change sees earlier stores too. */
s64 tree_change(struct inode *inode, struct file *file, const struct kpi_op *op)
{
	return tree_settle_for_change(inode) ?: tree_call(inode, file, op);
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

/* Consumes `node`, even on failure. */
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

/* Hides the home's file system type, because programs would expect its ioctls to work. */
static int tree_statfs(struct dentry *dentry, struct kstatfs *out)
{
	struct kpi_statfs got = {};
	struct kpi_op op = { .code = KPI_OP_STATFS, .out = (u8 *)&got, .out_len = sizeof(got) };
	s64 rc = tree_call(d_inode(dentry), NULL, &op);

	out->f_type = TREE_I(d_inode(dentry))->flags & KPI_ATTR_MEMORY ? TMPFS_MAGIC : TREE_MAGIC;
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

u64 tree_home_fs_type(struct inode *inode)
{
	struct kpi_statfs got = {};
	struct kpi_op op = { .code = KPI_OP_STATFS, .out = (u8 *)&got, .out_len = sizeof(got) };

	return tree_call(inode, NULL, &op) < 0 ? 0 : got.type;
}

/* syncfs() names one of the home's file systems by a descriptor, which ->sync_fs is not given. */
static struct file *tree_syncfs_file(struct super_block *sb)
{
	struct pt_regs *regs = current_pt_regs();
	unsigned long args[6];
	struct file *file;

	if ((current->flags & (PF_KTHREAD | PF_USER_WORKER)) || in_compat_syscall() ||
	    syscall_get_nr(current, regs) != __NR_syncfs)
		return NULL;
	syscall_get_arguments(current, regs, args);
	file = fget(args[0]);
	if (!file || (file_inode(file)->i_sb == sb && kpi_tree_open_of((struct kpi_file *)file)))
		return file;
	fput(file);
	return NULL;
}

/* Acts only for the job's processes. A system-wide sync or an unmount must not wait for a peer. */
static int tree_sync_fs(struct super_block *sb, int wait)
{
	struct kpi_op one = { .code = KPI_OP_SYNC, .flags = KPI_SYNC_FS };
	struct kpi_op all = { .code = KPI_OP_SYNC_ALL };
	struct file *file;
	int rc;

	scoped_guard(rcu)
		if (!wait || !current->fs || READ_ONCE(current->fs->root.dentry)->d_sb != sb)
			return 0;
	file = tree_syncfs_file(sb);
	if (!file)
		return tree_change(d_inode(sb->s_root), NULL, &all);
	rc = tree_change(file_inode(file), file, &one);
	fput(file);
	return rc;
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
	struct tree_super *own;
	struct inode *root;
	void *node;

	if (rc)
		return rc;
	own = kmalloc(sizeof(*own), GFP_KERNEL);
	if (!own)
		return -ENOMEM;
	own->sb = sb;
	INIT_WORK(&own->last_unpin, tree_last_unpin);
	sb->s_fs_info = own;
	own->writers = alloc_workqueue("holon_writeback", WQ_UNBOUND, TREE_WRITERS_MAX);
	if (!own->writers)
		return -ENOMEM;
	/* A job whose home is slow must not get everybody else throttled. */
	sb->s_bdi->capabilities |= BDI_CAP_STRICTLIMIT;
	bdi_set_max_ratio(sb->s_bdi, TREE_DIRTY_RATIO);
#ifdef SB_I_NO_DATA_INTEGRITY
	sb->s_iflags |= SB_I_NO_DATA_INTEGRITY; /* tree_sync_fs() waits, for the job alone */
#endif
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
	struct tree_super *own = TREE_SB(sb);

	if (sb->s_root)
		kapi_tree_mounted(tree_node(d_inode(sb->s_root)), NULL);
	kill_anon_super(sb);
	if (own && own->writers)
		destroy_workqueue(own->writers);
	kfree(own);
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

static void tree_destroy_shared(void)
{
	if (tree_unpins)
		destroy_workqueue(tree_unpins);
	rcu_barrier();
	kmem_cache_destroy(tree_inodes);
}

int kpi_tree_register(void)
{
	int rc;

	tree_unpins = alloc_workqueue("holon_unmount", WQ_UNBOUND, 0);
	tree_inodes = kmem_cache_create("holon_inode", sizeof(struct tree_inode), 0,
					SLAB_RECLAIM_ACCOUNT | SLAB_ACCOUNT, tree_init_once);
	rc = tree_unpins && tree_inodes ? register_filesystem(&tree_type) : -ENOMEM;
	if (rc)
		tree_destroy_shared();
	return rc;
}

void kpi_tree_unregister(void)
{
	unregister_filesystem(&tree_type);
	tree_destroy_shared();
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
