// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The system view: the file system that a job sees at /proc and /sys away from home.
 *
 * It is mounted between the home's directory, which holonfs serves, and this node's file system.
 * A dentry stands only for a path. Each operation asks kapi_sysview_route() which of the two has
 * the real file, and looks it up there with the caller's rights.
 */
#include <linux/file.h>
#include <linux/fs_context.h>
#include <linux/mount.h>
#include <linux/namei.h>
#include <linux/nsproxy.h>
#include <linux/pid_namespace.h>
#include <linux/statfs.h>

#include "../fd/remote.h"
#include "../net/socket.h"
#include "sysview.h"

/* In i_private, under i_lock: the real file's attributes when it was last found. */
struct sysview_attr {
	struct kstat stat;
	bool is_of_home;
};

static const struct inode_operations sysview_dir_iops, sysview_file_iops, sysview_link_iops;

/* A cached directory saves a round trip, but skips the home's permission check on its parent. */
static struct dentry *sysview_step(struct dentry *dir, struct qstr name, bool *used_cache)
{
	struct dentry *next = NULL;

	if (used_cache && (d_inode(dir)->i_mode & S_IXUGO) == S_IXUGO)
		next = try_lookup_noperm(&name, dir);
	if (!IS_ERR_OR_NULL(next) && d_can_lookup(next)) {
		*used_cache = true;
	} else if (!IS_ERR(next)) {
		dput(next);
		next = d_can_lookup(dir) ? lookup_noperm_positive_unlocked(&name, dir) :
					   ERR_PTR(-ENOTDIR);
	}
	dput(dir);
	return next;
}

static struct dentry *sysview_walk(struct dentry *top, bool is_of_init, const char *name,
				   bool *used_cache)
{
	struct dentry *at = dget(top);

	if (is_of_init)
		at = sysview_step(at, QSTR("1"), used_cache);
	while (!IS_ERR(at) && *(name += strspn(name, "/"))) {
		const size_t len = strcspn(name, "/");

		at = sysview_step(at, QSTR_LEN(name, len), name[len] ? used_cache : NULL);
		name += len;
	}
	return at;
}

static int sysview_find_home(struct super_block *sb, bool is_of_init, const char *name,
			     struct path *out)
{
	const struct path *top = &SYSVIEW_SB(sb)->home;
	bool used_cache = false;
	struct dentry *found = sysview_walk(top->dentry, is_of_init, name, &used_cache);

	/* A cached directory may be that of an earlier process or device of the same name. */
	if (used_cache && (found == ERR_PTR(-ENOENT) || found == ERR_PTR(-ESRCH)))
		found = sysview_walk(top->dentry, is_of_init, name, NULL);
	if (IS_ERR(found))
		return PTR_ERR(found);
	*out = (struct path){ .mnt = mntget(top->mnt), .dentry = found };
	return 0;
}

int sysview_resolve(struct dentry *dentry, u32 access, struct path *out)
{
	const struct sysview_super *view = SYSVIEW_SB(dentry->d_sb);
	char *buffer __free(kfree) = kmalloc(PATH_MAX, GFP_KERNEL);
	const char *top = view->is_proc ? "/proc" : "/sys";
	struct kpi_sysview_route route = {};
	char *name, *path;
	int rc = 0;

	if (!buffer)
		return -ENOMEM;
	if (!smp_load_acquire(&view->node.mnt))
		return -ENOENT;
	name = dentry_path_raw(dentry, buffer + strlen(top), PATH_MAX - strlen(top));
	if (IS_ERR(name))
		return PTR_ERR(name);
	path = memcpy(name - strlen(top), top, strlen(top));
	if (task_active_pid_ns(current) == view->pids)
		rc = kapi_sysview_route(path, strlen(IS_ROOT(dentry) ? top : path), access, &route);
	if (rc)
		return rc;
	if (route.of_init_len)
		name += strlen(name) - min_t(size_t, route.of_init_len, strlen(name));
	if (route.is_home)
		return sysview_find_home(dentry->d_sb, route.of_init_len, name, out);
	rc = vfs_path_lookup(view->node.dentry, view->node.mnt, name, LOOKUP_NO_SYMLINKS, out);
	return rc ?: route.pid;
}

int sysview_copy_attr(struct inode *inode, const struct path *real)
{
	const struct sysview_super *view = SYSVIEW_SB(inode->i_sb);
	struct sysview_attr *attr = inode->i_private;
	struct kstat stat;
	dev_t home_dev;
	int rc = vfs_getattr_nosec(&view->home, &stat, 0, AT_STATX_DONT_SYNC);

	home_dev = stat.dev;
	rc = rc ?: vfs_getattr_nosec(real, &stat, STATX_BASIC_STATS, AT_STATX_DONT_SYNC);
	if (rc)
		return rc;
	if (inode_wrong_type(inode, stat.mode))
		return -ENOENT;
	/* Programs take a change of the device for a mount point. */
	if (real->mnt == view->node.mnt)
		stat.dev = home_dev;
	guard(spinlock)(&inode->i_lock);
	attr->stat = stat;
	attr->is_of_home = real->mnt == view->home.mnt;
	inode->i_ino = stat.ino;
	inode->i_mode = stat.mode;
	inode->i_uid = stat.uid;
	inode->i_gid = stat.gid;
	return 0;
}

static int sysview_refresh(struct dentry *dentry)
{
	struct path real __free(path_put) = {};
	int rc = sysview_resolve(dentry, KPI_SYSVIEW_INSPECT, &real);

	return rc < 0 ? rc : sysview_copy_attr(d_inode(dentry), &real);
}

static struct inode *sysview_new_inode(struct super_block *sb, umode_t mode)
{
	struct sysview_attr *attr __free(kfree) = kzalloc(sizeof(*attr), GFP_KERNEL_ACCOUNT);
	struct inode *inode = attr ? new_inode(sb) : NULL;

	if (!inode)
		return NULL;
	attr->stat.mode = mode;
	inode->i_private = no_free_ptr(attr);
	inode->i_mode = mode;
	inode->i_flags |= S_NOATIME | S_NOCMTIME | S_NOSEC;
	inode->i_op = S_ISLNK(mode) ? &sysview_link_iops : &sysview_file_iops;
	if (S_ISDIR(mode)) {
		inode->i_op = &sysview_dir_iops;
		inode->i_fop = &sysview_dir_fops;
	} else if (S_ISREG(mode)) {
		inode->i_fop = &sysview_file_fops;
	}
	return inode;
}

/* Missing names are not cached. As in procfs, they cannot be created below /proc either. */
static struct dentry *sysview_lookup(struct inode *dir, struct dentry *dentry, unsigned int flags)
{
	struct path real __free(path_put) = {};
	int rc = sysview_resolve(dentry, KPI_SYSVIEW_INSPECT, &real);
	struct inode *inode;

	if (rc < 0)
		return rc == -ENOENT && !SYSVIEW_SB(dir->i_sb)->is_proc ? NULL : ERR_PTR(rc);
	inode = sysview_new_inode(dir->i_sb, d_inode(real.dentry)->i_mode);
	rc = inode ? sysview_copy_attr(inode, &real) : -ENOMEM;
	if (!rc)
		return d_splice_alias(inode, dentry);
	iput(inode);
	return ERR_PTR(rc);
}

static int sysview_revalidate(struct inode *dir, const struct qstr *name, struct dentry *dentry,
			      unsigned int flags)
{
	int rc;

	if (flags & LOOKUP_RCU)
		return -ECHILD;
	if (d_is_negative(dentry))
		return 0;
	/* The next step looks up the whole path anyway. */
	if (flags & LOOKUP_PARENT ? d_is_dir(dentry) : d_is_reg(dentry) && (flags & LOOKUP_OPEN))
		return 1;
	rc = sysview_refresh(dentry);
	return rc == -ENOENT ? 0 : rc ?: 1;
}

static int sysview_attach(struct sysview_super *view, const struct path *root)
{
	struct path node __free(path_put) = *root;

	path_get(&node);
	if (!follow_down_one(&node))
		return -ENOENT;
	guard(mutex)(&view->attach_lock);
	if (!view->node.mnt) {
		view->node.dentry = dget(node.dentry);
		smp_store_release(&view->node.mnt, mntget(node.mnt));
	}
	return 0;
}

/* A lookup that reaches the root either stays in the view (-EISDIR) or enters the node's mount. */
static int sysview_manage(const struct path *root, bool is_rcu)
{
	struct sysview_super *view = SYSVIEW_SB(root->dentry->d_sb);

	if (task_active_pid_ns(current) != view->pids || is_child_reaper(task_tgid(current)) ||
	    !current->nsproxy || current->nsproxy->mnt_ns != view->mounts ||
	    !kapi_sysview_is_seen())
		return 0;
	if (smp_load_acquire(&view->node.mnt))
		return -EISDIR;
	return is_rcu ? -ECHILD : sysview_attach(view, root) ?: -EISDIR;
}

void kpi_sysview_caller_get(struct kpi_sysview_caller *out)
{
	out->is_plain = holon_socket_caller_is_plain(AF_UNSPEC);
	out->has_own_network = out->is_plain && kpi_caller_has_own_network(AF_INET);
}

bool kpi_sysview_has_task(u32 pid)
{
	guard(rcu)();
	return pid_task(find_vpid(pid), PIDTYPE_PID);
}

int kpi_sysview_process_of(u32 number)
{
	struct file *file __free(fput) = fget(number);
	const struct sysview_super *view;
	struct dentry *dir, *entry;
	int pid;

	if (!file || file->f_op != &sysview_dir_fops)
		return 0;
	dir = file->f_path.dentry;
	view = SYSVIEW_SB(dir->d_sb);
	if (!view->is_proc || view->pids != task_active_pid_ns(current) ||
	    !IS_ROOT(dir->d_parent) || kstrtoint((const char *)dir->d_name.name, 10, &pid) ||
	    pid <= 0)
		return 0;
	/* The real directory belongs to one process, and has no entries once that is reaped. */
	entry = sysview_step(dget(sysview_real_file(file)->f_path.dentry), QSTR("stat"), NULL);
	if (IS_ERR(entry))
		return PTR_ERR(entry);
	dput(entry);
	return pid;
}

static const struct dentry_operations sysview_dentry_ops = {
	.d_revalidate = sysview_revalidate,
	.d_manage = sysview_manage,
};

/* All other calls go on to use the real file, which checks their permissions. */
static int sysview_permission(struct mnt_idmap *idmap, struct inode *inode, int mask)
{
	struct path real __free(path_put) = {};
	struct dentry *dentry;
	int rc;

	if (!(mask & (MAY_ACCESS | MAY_CHDIR)))
		return 0;
	dentry = d_find_any_alias(inode);
	rc = dentry ? sysview_resolve(dentry, KPI_SYSVIEW_INSPECT, &real) : -ENOENT;
	dput(dentry);
	return rc < 0 ? rc : path_permission(&real, mask);
}

static int sysview_getattr(struct mnt_idmap *idmap, const struct path *path, struct kstat *stat,
			   u32 mask, unsigned int flags)
{
	struct inode *inode = d_inode(path->dentry);
	const struct sysview_attr *attr = inode->i_private;

	/* These count threads and descriptors. fstat() still works when the process is gone. */
	if (S_ISDIR(inode->i_mode) && !READ_ONCE(attr->is_of_home) && !(flags & AT_STATX_DONT_SYNC))
		sysview_refresh(path->dentry);
	guard(spinlock)(&inode->i_lock);
	*stat = attr->stat;
	return 0;
}

/* The view changes nothing itself, but the route may take the caller home. */
static int sysview_change(struct inode *dir, struct dentry *dentry)
{
	struct path real __free(path_put) = {};
	int rc = sysview_resolve(dentry, KPI_SYSVIEW_CHANGE, &real);

	return rc < 0 && rc != -ENOENT ? rc : -EPERM;
}

static int sysview_setattr(struct mnt_idmap *idmap, struct dentry *dentry, struct iattr *attr)
{
	/* O_TRUNC has no effect on these files. */
	return attr->ia_valid & ATTR_FILE ? 0 : sysview_change(NULL, dentry);
}

static struct dentry *sysview_mkdir(struct mnt_idmap *idmap, struct inode *dir,
				    struct dentry *dentry, umode_t mode)
{
	return ERR_PTR(sysview_change(dir, dentry));
}

/* A magic link of procfs returns NULL, and has then moved the caller's lookup to its target. */
static const char *sysview_get_link(struct dentry *dentry, struct inode *inode,
				    struct delayed_call *done)
{
	struct path real __free(path_put) = {};
	int rc = dentry ? sysview_resolve(dentry, KPI_SYSVIEW_FOLLOW, &real) : -ECHILD;
	DEFINE_DELAYED_CALL(real_done);
	const char *target;

	if (rc < 0)
		return ERR_PTR(rc);
	target = vfs_get_link(real.dentry, &real_done);
	if (!IS_ERR_OR_NULL(target)) {
		char *copy = kstrdup(target, GFP_KERNEL);

		set_delayed_call(done, kfree_link, copy);
		target = copy ?: ERR_PTR(-ENOMEM);
	}
	do_delayed_call(&real_done);
	return target;
}

static int sysview_readlink(struct dentry *dentry, char __user *out, int room)
{
	struct path real __free(path_put) = {};
	int rc = sysview_resolve(dentry, KPI_SYSVIEW_FOLLOW, &real);

	return rc < 0 ? rc : vfs_readlink(real.dentry, out, room);
}

#define SYSVIEW_INODE_OPS \
	.permission = sysview_permission, .getattr = sysview_getattr, .setattr = sysview_setattr

static const struct inode_operations sysview_file_iops = { SYSVIEW_INODE_OPS };

static const struct inode_operations sysview_dir_iops = {
	SYSVIEW_INODE_OPS,
	.lookup = sysview_lookup,
	.mkdir = sysview_mkdir,
	.rmdir = sysview_change,
	.unlink = sysview_change,
};

static const struct inode_operations sysview_link_iops = {
	SYSVIEW_INODE_OPS,
	.get_link = sysview_get_link,
	.readlink = sysview_readlink,
};

static int sysview_statfs(struct dentry *dentry, struct kstatfs *out)
{
	struct path real __free(path_put) = {};
	int rc = sysview_resolve(dentry, KPI_SYSVIEW_INSPECT, &real);

	return rc < 0 ? rc : holon_statfs(&real, out);
}

static void sysview_evict_inode(struct inode *inode)
{
	clear_inode(inode);
	kfree(inode->i_private);
}

static const struct super_operations sysview_super_ops = {
	.evict_inode = sysview_evict_inode,
	.statfs = sysview_statfs,
};

/* The source is the mount point. */
static int sysview_fill_super(struct super_block *sb, struct fs_context *fc)
{
	struct sysview_super *view = kzalloc(sizeof(*view), GFP_KERNEL);
	int rc;

	if (!view)
		return -ENOMEM;
	sb->s_fs_info = view;
	mutex_init(&view->attach_lock);
	view->pids = get_pid_ns(task_active_pid_ns(current));
	view->mounts = current->nsproxy->mnt_ns;
	rc = fc->source ? kern_path(fc->source, LOOKUP_DIRECTORY, &view->home) : -EINVAL;
	if (rc || !is_holonfs(view->home.dentry->d_sb))
		return rc ?: -EINVAL;
	view->is_proc = !strcmp(kbasename(fc->source), "proc");
	sb->s_magic = KPI_SYSVIEW_MAGIC;
	sb->s_op = &sysview_super_ops;
	sb->s_iflags |= SB_I_NOEXEC | SB_I_NODEV;
	sb->s_maxbytes = MAX_LFS_FILESIZE;
	sb->s_blocksize = PAGE_SIZE;
	sb->s_blocksize_bits = PAGE_SHIFT;
	/* Magic links work only within a path lookup, so nothing may be stacked on top. */
	sb->s_stack_depth = FILESYSTEM_MAX_STACK_DEPTH;
	set_default_d_op(sb, &sysview_dentry_ops);
	sb->s_root = d_make_root(sysview_new_inode(sb, S_IFDIR | 0555));
	if (!sb->s_root)
		return -ENOMEM;
	sb->s_root->d_flags |= DCACHE_MANAGE_TRANSIT;
	return 0;
}

static int sysview_get_tree(struct fs_context *fc)
{
	return get_tree_nodev(fc, sysview_fill_super);
}

static int sysview_init_context(struct fs_context *fc)
{
	static const struct fs_context_operations ops = { .get_tree = sysview_get_tree };

	fc->ops = &ops;
	return 0;
}

static void sysview_kill_super(struct super_block *sb)
{
	struct sysview_super *view = SYSVIEW_SB(sb);

	kill_anon_super(sb);
	if (!view)
		return;
	path_put(&view->node);
	path_put(&view->home);
	put_pid_ns(view->pids);
	kfree_rcu_mightsleep(view);
}

struct file_system_type sysview_type = {
	.owner = THIS_MODULE,
	.name = "holonsys",
	.init_fs_context = sysview_init_context,
	.kill_sb = sysview_kill_super,
};

void sysview_to_real(struct path *path)
{
	struct path real;

	if (path->dentry->d_sb->s_type == &sysview_type &&
	    sysview_resolve(path->dentry, KPI_SYSVIEW_INSPECT, &real) >= 0) {
		path_put(path);
		*path = real;
	}
}
