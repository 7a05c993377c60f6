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
#define HOLONFS_DIRTY_RATIO 5
/* The files that one job writes back at once. */
#define HOLONFS_WRITERS_MAX 64

static struct kmem_cache *holonfs_inodes;

static void holonfs_last_unpin(struct work_struct *work)
{
	deactivate_super(container_of(work, struct holonfs_super, last_unpin)->sb);
}

static struct inode *holonfs_alloc_inode(struct super_block *sb)
{
	struct holonfs_inode *hi = alloc_inode_sb(sb, holonfs_inodes, GFP_KERNEL);

	if (!hi)
		return NULL;
	memset_after(hi, 0, inode);
	mutex_init(&hi->content_mutex);
	holonfs_writeback_init_inode(hi);
	return &hi->inode;
}

static void holonfs_evict_inode(struct inode *inode)
{
	holonfs_cache_leave(inode);
	truncate_inode_pages_final(&inode->i_data);
	clear_inode(inode);
}

/* The Rust state must survive eviction, because RCU path walks use it without a reference. */
static void holonfs_free_inode(struct inode *inode)
{
	if (holonfs_priv(inode))
		kapi_inode_drop(holonfs_priv(inode));
	if (S_ISLNK(inode->i_mode))
		kfree(inode->i_link);
	kmem_cache_free(holonfs_inodes, HOLONFS_I(inode));
}

void holonfs_update_attr(struct inode *inode)
{
	struct kpi_attr attr;
	u64 lease;

	spin_lock(&inode->i_lock);
	lease = kapi_inode_perm_lease(holonfs_priv(inode));
	kapi_inode_attr(holonfs_priv(inode), &attr);
	inode->i_mode = (inode->i_mode & S_IFMT) | (attr.mode & S_IALLUGO);
	i_uid_write(inode, attr.uid);
	i_gid_write(inode, attr.gid);
	set_nlink(inode, attr.nlink);
	i_size_write(inode, attr.size);
	HOLONFS_I(inode)->flags = attr.flags;
	smp_store_release(&HOLONFS_I(inode)->lease, lease);
	spin_unlock(&inode->i_lock);
}

static s64 holonfs_valid_lease(struct inode *inode, bool may_wait, u64 (*lease_of)(void *node))
{
	void *node = holonfs_priv(inode);
	u64 lease;

	/* Check the term first: its renewal delivers the recalls that may end the lease. */
	if (!kapi_inode_in_term(node)) {
		int rc = may_wait ? kapi_inode_renew(node) : -ECHILD;

		if (rc)
			return rc;
	}
	lease = lease_of(node);
	if (lease && lease != smp_load_acquire(&HOLONFS_I(inode)->lease)) {
		if (!may_wait)
			return -ECHILD;
		holonfs_update_attr(inode);
	}
	return lease;
}

/* Returns the number of the lease that makes the inode's attributes valid, 0 if none, or -errno. */
s64 holonfs_lease(struct inode *inode, bool may_wait)
{
	return holonfs_valid_lease(inode, may_wait, kapi_inode_lease);
}

/* The same, but a lease on only the mode, owner and flags is enough. */
s64 holonfs_perm_lease(struct inode *inode, bool may_wait)
{
	return holonfs_valid_lease(inode, may_wait, kapi_inode_perm_lease);
}

s64 holonfs_call(struct inode *inode, struct file *file, const struct kpi_op *op)
{
	s64 rc = file ? kapi_open_call(file->private_data, op) :
			kapi_inode_call(holonfs_priv(inode), op);

	holonfs_update_attr(inode);
	return rc;
}

/* Writes back dirty pages first, so that a process that sees the change sees earlier stores too. */
s64 holonfs_change(struct inode *inode, struct file *file, const struct kpi_op *op)
{
	return holonfs_flush_for_change(inode) ?: holonfs_call(inode, file, op);
}

int holonfs_refresh(struct inode *inode)
{
	s64 lease = holonfs_lease(inode, true);

	if (lease)
		return min(lease, 0);
	return holonfs_call(inode, NULL, &(struct kpi_op){ .code = KPI_OP_ACCESS });
}

static void holonfs_init_inode(struct inode *inode)
{
	struct kpi_attr attr;

	kapi_inode_attr(holonfs_priv(inode), &attr);
	inode->i_ino = attr.ino;
	inode->i_mode = attr.mode;
	inode->i_flags |= S_NOATIME | S_NOCMTIME | S_NOSEC;
	inode->i_acl = ACL_DONT_CACHE;
	inode->i_default_acl = ACL_DONT_CACHE;
	inode->i_op = &holonfs_file_iops;
	if (S_ISREG(attr.mode)) {
		inode->i_fop = &holonfs_file_fops;
		inode->i_data.a_ops = &holonfs_aops;
		mapping_set_no_data_integrity(&inode->i_data);
	} else if (S_ISDIR(attr.mode)) {
		inode->i_op = &holonfs_dir_iops;
		inode->i_fop = &holonfs_dir_fops;
	} else if (S_ISLNK(attr.mode)) {
		inode->i_op = &holonfs_link_iops;
	} else {
		init_special_inode(inode, attr.mode, new_decode_dev(attr.rdev));
		inode->i_fop = &holonfs_stream_fops;
	}
}

struct holonfs_key {
	u64 handle;
	void *node;
};

static int holonfs_has_key(struct inode *inode, void *key)
{
	return kapi_inode_handle(holonfs_priv(inode)) == ((struct holonfs_key *)key)->handle;
}

static int holonfs_take_key(struct inode *inode, void *key)
{
	swap(HOLONFS_I(inode)->node, ((struct holonfs_key *)key)->node);
	return 0;
}

/* Consumes `node`, even on failure. */
struct inode *holonfs_iget(struct super_block *sb, void *node)
{
	struct holonfs_key key = { kapi_inode_handle(node), node };
	struct inode *inode = iget5_locked(sb, key.handle, holonfs_has_key, holonfs_take_key, &key);

	if (key.node)
		kapi_inode_drop(key.node);
	if (!inode)
		return ERR_PTR(-ENOMEM);
	if (!key.node) {
		holonfs_init_inode(inode);
		unlock_new_inode(inode);
	}
	holonfs_update_attr(inode);
	return inode;
}

struct inode *holonfs_ifind(struct super_block *sb, u64 handle)
{
	return ilookup5(sb, handle, holonfs_has_key, &(struct holonfs_key){ handle });
}

/* The flags reach the caller only through holon_statfs(). */
static int holonfs_statfs(struct dentry *dentry, struct kstatfs *out)
{
	struct kpi_statfs got = {};
	struct kpi_op op = { .code = KPI_OP_STATFS, .out = (u8 *)&got, .out_len = sizeof(got) };
	s64 rc = holonfs_call(d_inode(dentry), NULL, &op);

	out->f_type = HOLONFS_I(d_inode(dentry))->flags & KPI_ATTR_MEMORY ? TMPFS_MAGIC :
									    HOLONFS_MAGIC;
	out->f_type = got.type ?: out->f_type;
	out->f_flags = got.flags;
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

u64 holonfs_home_fs_type(struct inode *inode)
{
	struct kpi_statfs got = {};
	struct kpi_op op = { .code = KPI_OP_STATFS, .out = (u8 *)&got, .out_len = sizeof(got) };

	return holonfs_call(inode, NULL, &op) < 0 ? 0 : got.type;
}

/* syncfs() names one of the home's file systems by a descriptor, which ->sync_fs is not given. */
static struct file *holonfs_syncfs_file(struct super_block *sb)
{
	struct pt_regs *regs = current_pt_regs();
	unsigned long args[6];
	struct file *file;

	if ((current->flags & (PF_KTHREAD | PF_USER_WORKER)) || in_compat_syscall() ||
	    syscall_get_nr(current, regs) != __NR_syncfs)
		return NULL;
	syscall_get_arguments(current, regs, args);
	file = fget(args[0]);
	if (!file || (file_inode(file)->i_sb == sb && kpi_fs_open_of((struct kpi_file *)file)))
		return file;
	fput(file);
	return NULL;
}

/* Acts only for the job's processes. A system-wide sync or an unmount must not wait for a peer. */
static int holonfs_sync_fs(struct super_block *sb, int wait)
{
	struct kpi_op one = { .code = KPI_OP_SYNC, .flags = KPI_SYNC_FS };
	struct kpi_op all = { .code = KPI_OP_SYNC_ALL };
	struct file *file;
	int rc;

	scoped_guard(rcu)
		if (!wait || !current->fs || READ_ONCE(current->fs->root.dentry)->d_sb != sb)
			return 0;
	file = holonfs_syncfs_file(sb);
	if (!file)
		return holonfs_change(d_inode(sb->s_root), NULL, &all);
	rc = holonfs_change(file_inode(file), file, &one);
	fput(file);
	return rc;
}

static const struct super_operations holonfs_super_ops = {
	.alloc_inode = holonfs_alloc_inode,
	.evict_inode = holonfs_evict_inode,
	.free_inode = holonfs_free_inode,
	.drop_inode = inode_just_drop,
	.sync_fs = holonfs_sync_fs,
	.statfs = holonfs_statfs,
};

static int holonfs_fill_super(struct super_block *sb, struct fs_context *fc)
{
	int rc = fc->source ? super_setup_bdi(sb) : -EINVAL;
	struct holonfs_super *own;
	struct inode *root;
	void *node;

	if (rc)
		return rc;
	own = kmalloc(sizeof(*own), GFP_KERNEL);
	if (!own)
		return -ENOMEM;
	own->sb = sb;
	INIT_WORK(&own->last_unpin, holonfs_last_unpin);
	sb->s_fs_info = own;
	own->writers = alloc_workqueue("holon_writeback", WQ_UNBOUND, HOLONFS_WRITERS_MAX);
	if (!own->writers)
		return -ENOMEM;
	/* A job whose home is slow must not get everybody else throttled. */
	sb->s_bdi->capabilities |= BDI_CAP_STRICTLIMIT;
	bdi_set_max_ratio(sb->s_bdi, HOLONFS_DIRTY_RATIO);
	sb->s_iflags |= SB_I_NO_DATA_INTEGRITY; /* holonfs_sync_fs() waits, for the job alone */
	sb->s_bdi->ra_pages = HOLONFS_READAHEAD_PAGES;
	sb->s_bdi->io_pages = HOLONFS_READAHEAD_PAGES;
	sb->s_magic = HOLONFS_MAGIC;
	sb->s_op = &holonfs_super_ops;
	sb->s_xattr = holonfs_xattr_handlers;
	sb->s_flags |= SB_POSIXACL; /* and so the umask is left to the home */
	sb->s_maxbytes = MAX_LFS_FILESIZE;
	sb->s_blocksize = PAGE_SIZE;
	sb->s_blocksize_bits = PAGE_SHIFT;
	sb->s_time_gran = 1;
	set_default_d_op(sb, &holonfs_dentry_ops);
	rc = kapi_fs_mount(fc->source, strlen(fc->source), &node);
	if (rc)
		return rc;
	root = holonfs_iget(sb, node);
	if (IS_ERR(root))
		return PTR_ERR(root);
	sb->s_root = d_make_root(root);
	if (!sb->s_root)
		return -ENOMEM;
	kapi_fs_mounted(node, sb);
	return 0;
}

static int holonfs_get_tree(struct fs_context *fc)
{
	return get_tree_nodev(fc, holonfs_fill_super);
}

static int holonfs_init_context(struct fs_context *fc)
{
	static const struct fs_context_operations ops = { .get_tree = holonfs_get_tree };

	fc->ops = &ops;
	return 0;
}

static void holonfs_kill_super(struct super_block *sb)
{
	struct holonfs_super *own = HOLONFS_SB(sb);

	if (sb->s_root)
		kapi_fs_mounted(holonfs_priv(d_inode(sb->s_root)), NULL);
	kill_anon_super(sb);
	if (own && own->writers)
		destroy_workqueue(own->writers);
	kfree(own);
}

static struct file_system_type holonfs_type = {
	.owner = THIS_MODULE,
	.name = "holonfs",
	.init_fs_context = holonfs_init_context,
	.kill_sb = holonfs_kill_super,
};

static void holonfs_init_once(void *hi)
{
	inode_init_once(&((struct holonfs_inode *)hi)->inode);
}

static void holonfs_destroy_shared(void)
{
	if (holonfs_unpins)
		destroy_workqueue(holonfs_unpins);
	holonfs_cache_exit();
	rcu_barrier();
	kmem_cache_destroy(holonfs_inodes);
}

int kpi_fs_register(void)
{
	int rc;

	holonfs_unpins = alloc_workqueue("holon_unmount", WQ_UNBOUND, 0);
	holonfs_inodes = kmem_cache_create("holon_inode", sizeof(struct holonfs_inode), 0,
					   SLAB_RECLAIM_ACCOUNT | SLAB_ACCOUNT, holonfs_init_once);
	rc = holonfs_unpins && holonfs_inodes ? holonfs_cache_init() : -ENOMEM;
	rc = rc ?: register_filesystem(&holonfs_type);
	if (rc) {
		holonfs_destroy_shared();
		return rc;
	}
	rc = register_filesystem(&sysview_type);
	if (rc)
		kpi_fs_unregister();
	return rc;
}

void kpi_fs_unregister(void)
{
	unregister_filesystem(&sysview_type);
	unregister_filesystem(&holonfs_type);
	holonfs_destroy_shared();
}

void kpi_fs_shrink(struct super_block *sb)
{
	shrink_dcache_sb(sb);
}

bool kpi_fs_caller(struct kpi_caller *out)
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
