// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * inotify on holonfs. The home records the changes that others make to a watched file, and this
 * node raises them as events.
 *
 * A file system is told neither the mask of a watch nor its removal. So the home starts by sending
 * all events, and the first one that nobody here wants narrows the watch at home, or ends it.
 */
#include <asm/syscall.h>
#include <linux/fsnotify.h>

#include "../task/task_work.h"
#include "internal.h"

struct holonfs_watching {
	struct callback_head work;
	struct inode *inode;
};

/* Lets the home ignore a narrowing that was decided before a watch was added. */
static atomic64_t holonfs_watch_serial;

/* The only sign of a new watch is that inotify_add_watch() checks for read permission. */
bool holonfs_is_watching(int mask)
{
	return mask == MAY_READ && !(current->flags & (PF_KTHREAD | PF_USER_WORKER)) &&
	       syscall_get_nr(current, current_pt_regs()) == __NR_inotify_add_watch;
}

/* kpi_park_quiesce() covers what runs after the superblock has released the module. */
static void holonfs_watch_added(struct callback_head *work)
{
	struct holonfs_watching *watching = container_of(work, struct holonfs_watching, work);

	atomic_dec_return(&HOLONFS_I(watching->inode)->watching);
	holonfs_unpin_inode(watching->inode);
	kfree(watching);
}

/* The mark is added after this returns, so the inode's mask is incomplete until the call ends. */
int holonfs_watch(struct inode *inode)
{
	struct holonfs_watching *watching = kmalloc(sizeof(*watching), GFP_KERNEL);
	struct kpi_op op = { .code = KPI_OP_WATCH, .flags = KPI_WATCH_ADD };

	if (!watching || !holonfs_pin_inode(inode)) {
		kfree(watching);
		return -ENOMEM;
	}
	watching->inode = inode;
	atomic_inc(&HOLONFS_I(inode)->watching);
	init_task_work(&watching->work, holonfs_watch_added);
	if (holon_task_work_add(current, &watching->work, TWA_RESUME)) {
		holonfs_watch_added(&watching->work);
		return -EINTR;
	}
	op.args[0] = atomic64_inc_return(&holonfs_watch_serial);
	return holonfs_call(inode, NULL, &op);
}

void kpi_fs_narrow_watch(struct super_block *sb, u64 handle, u32 mask)
{
	struct kpi_op op = { .code = KPI_OP_WATCH, .flags = KPI_WATCH_NARROW, .other = handle,
			     .args = { atomic64_read_acquire(&holonfs_watch_serial) } };
	struct inode *inode = holonfs_ifind(sb, handle);
	bool is_wanted = false;

	if (inode) {
		is_wanted = atomic_read_acquire(&HOLONFS_I(inode)->watching);
		op.args[1] = READ_ONCE(inode->i_fsnotify_mask);
		is_wanted |= !!(op.args[1] & mask & HOLONFS_CHANGES);
		iput(inode);
	}
	/* The file may have no inode any more, so the request goes by the root's. */
	if (!is_wanted)
		kapi_inode_call(holonfs_priv(d_inode(sb->s_root)), &op);
}

void kpi_fs_notify(struct super_block *sb, u64 handle, u32 mask, u32 cookie, const u8 *name,
		   size_t len)
{
	char text[NAME_MAX + 1] = {};
	struct qstr named = QSTR_LEN(text, min_t(size_t, len, NAME_MAX));
	struct inode *inode = holonfs_ifind(sb, handle), *child = NULL;
	u32 what = mask & (HOLONFS_CHANGES | FS_ISDIR);

	if (!inode)
		return;
	memcpy(text, name, named.len);
	if (mask & FS_DELETE_SELF)
		fsnotify_inoderemove(inode);
	else if (!len)
		fsnotify_inode(inode, what & ~ALL_FSNOTIFY_DIRENT_EVENTS);
	else if (what & ALL_FSNOTIFY_DIRENT_EVENTS)
		fsnotify(what, inode, FSNOTIFY_EVENT_INODE, inode, &named, NULL, cookie);
	else
		child = new_inode(sb); /* a dummy: watches on the child get their own event */
	if (child)
		fsnotify(what | FS_EVENT_ON_CHILD, child, FSNOTIFY_EVENT_INODE, inode, &named,
			 child, 0);
	iput(child);
	iput(inode);
}
