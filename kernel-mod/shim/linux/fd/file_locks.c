// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Locks and leases on files. A lock never leaves the job's home. flock and OFD locks belong to an
 * open file, which all nodes can share. A POSIX lock belongs to a descriptor table, so its owner is
 * changed in place when the process leaves the home or returns. No rival can take it in between.
 */
#include <linux/fdtable.h>
#include <linux/filelock.h>
#include <linux/fs.h>
#include <linux/proc_fs.h>
#include <linux/sched.h>
#include <linux/seq_file.h>

#include "../task/job_namespaces.h"
#include "../fs/internal.h"

/* The lines of fdinfo come in up to LOCKS_PARTS_MAX parts, which hold some 15,000 locks. */
#define LOCKS_PART_LEN SZ_16K
#define LOCKS_PARTS_MAX 64
#define LOCKS_LINE_MAX 128

static bool locks_has(struct list_head *locks, struct file *file, fl_owner_t owner)
{
	struct file_lock_core *lock;

	list_for_each_entry(lock, locks, flc_list)
		if (lock->flc_file == file && lock->flc_owner == owner)
			return true;
	return false;
}

u32 kpi_owner_locks(struct kpi_file *f, u64 owner)
{
	struct file *file = (struct file *)f;
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	u32 found = 0;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	if (locks_has(&locks->flc_flock, file, file) || locks_has(&locks->flc_posix, file, file))
		found |= KPI_LOCKS_OF_FILE;
	if (locks_has(&locks->flc_lease, file, file))
		found |= KPI_LOCKS_LEASE;
	/* A file system with its own lock operation has told a server who the owner is. */
	if (locks_has(&locks->flc_posix, file, (fl_owner_t)owner))
		found |= KPI_LOCKS_POSIX | (file->f_op->lock ? KPI_LOCKS_FIXED_OWNER : 0);
	return found;
}

static size_t locks_list(struct list_head *locks, struct kpi_held_lock *out, size_t found,
			 size_t room)
{
	struct file_lock *lock;

	list_for_each_entry(lock, locks, c.flc_list) {
		if (found < room)
			out[found] = (struct kpi_held_lock){
				.file = (unsigned long)lock->c.flc_file,
				.owner = (unsigned long)lock->c.flc_owner,
				.first = lock->fl_start,
				.last = lock->fl_end,
				.is_flock = lock->c.flc_flags & FL_FLOCK,
				.is_exclusive = lock_is_write(lock),
			};
		found++;
	}
	return found;
}

s64 kpi_inode_locks(struct kpi_file *f, struct kpi_held_lock *out, size_t room)
{
	struct file_lock_context *locks = locks_inode_context(file_inode((struct file *)f));
	size_t found;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	found = locks_list(&locks->flc_flock, out, 0, room);
	return locks_list(&locks->flc_posix, out, found, room);
}

u64 kpi_lock_owner(struct task_struct *task)
{
	return (unsigned long)READ_ONCE(task->files);
}

u32 holon_lock_process(struct task_struct *task)
{
	guard(rcu)();
	return holon_in_job(task) ? task_tgid_nr_ns(task, task_active_pid_ns(task)) : 0;
}

/* Returns KPI_LOCKS_*. */
static u32 holonfs_locks(struct file *file, struct task_struct *task)
{
	struct kpi_op op = { .code = KPI_OP_HAS_LOCK,
			     .args = { kpi_lock_owner(task), 0, 0, holon_lock_process(task) } };
	s64 rc = kapi_open_call(file->private_data, &op);

	return rc < 0 ? U32_MAX : rc;
}

u32 kpi_task_locks(struct kpi_file *f, struct task_struct *task)
{
	struct file *adopted = (struct file *)kpi_proxy_lock_file(f);

	/* Locks that belong to the open file go wherever a proxy for it goes. */
	if (adopted)
		return holonfs_locks(adopted, task) & (KPI_LOCKS_POSIX | KPI_LOCKS_FIXED_OWNER);
	return kpi_fs_open_of(f) ? holonfs_locks((struct file *)f, task) :
				     kpi_owner_locks(f, kpi_lock_owner(task));
}

/* The kernel keeps an owner's locks next to each other, which this preserves. */
static void locks_change_owner(struct file *file, fl_owner_t from, fl_owner_t to, pid_t pid)
{
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	struct file_lock_core *lock;

	if (!locks || !from || !to || file->f_op->lock)
		return;
	guard(spinlock)(&locks->flc_lock);
	list_for_each_entry(lock, &locks->flc_posix, flc_list) {
		if (lock->flc_file == file && lock->flc_owner == from) {
			WRITE_ONCE(lock->flc_owner, to);
			lock->flc_pid = pid;
		}
	}
}

void kpi_locks_detach(struct kpi_file *f, struct task_struct *task, u64 owner)
{
	locks_change_owner((struct file *)f, READ_ONCE(task->files), (fl_owner_t)owner, task->tgid);
}

void kpi_locks_attach(struct kpi_file *f, u64 owner)
{
	locks_change_owner((struct file *)f, (fl_owner_t)owner, current->files, current->tgid);
}

void kpi_locks_release(struct kpi_file *f, u64 owner)
{
	struct file *file = (struct file *)f;

	/* FUSE keeps no local record of its server's locks, and releases them in ->flush(). */
	if (file->f_op->lock && file->f_op->flush)
		file->f_op->flush(file, (fl_owner_t)owner);
	if (kpi_owner_locks(f, owner) & KPI_LOCKS_POSIX)
		locks_remove_posix(file, (fl_owner_t)owner);
}

/*
 * /proc/locks hides a lock whose PID has no task, and a descendant leaves none behind when it
 * moves. The job's init stands in for it until it returns.
 */
static int locks_name_init(const void *unused, struct file *file, unsigned int fd)
{
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	struct file_lock_core *lock;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	list_for_each_entry(lock, &locks->flc_flock, flc_list)
		if (lock->flc_file == file && lock->flc_pid == current->tgid)
			lock->flc_pid = pid_nr(find_vpid(1));
	list_for_each_entry(lock, &locks->flc_posix, flc_list)
		if (lock->flc_file == file && lock->flc_pid == current->tgid)
			lock->flc_pid = pid_nr(find_vpid(1));
	return 0;
}

/* A proxy may have stood in too, and is gone now. kpi_locks_attach() renames the POSIX locks. */
static int locks_name_caller(const void *unused, struct file *file, unsigned int fd)
{
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	struct file_lock_core *lock;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	list_for_each_entry(lock, &locks->flc_flock, flc_list)
		if (lock->flc_file == file &&
		    pid_vnr(find_pid_ns(lock->flc_pid, &init_pid_ns)) <= 1)
			lock->flc_pid = current->tgid;
	return 0;
}

void kpi_locks_rename(bool is_leaving)
{
	guard(rcu)();
	iterate_fd(current->files, 0, is_leaving ? locks_name_init : locks_name_caller, NULL);
}

/* The PID that a lock would have if the process that is asked about had stayed at home. */
static pid_t locks_shown_pid(const struct file_lock *lock, struct pid_namespace *pids, pid_t asked)
{
	pid_t pid;

	if (lock->c.flc_flags & FL_OFDLCK)
		return -1;
	guard(rcu)();
	pid = pid_nr_ns(find_pid_ns(lock->c.flc_pid, &init_pid_ns), pids);
	return pid == 1 || (lock->c.flc_flags & FL_POSIX) ? asked : pid;
}

static size_t locks_format(char *out, u64 number, struct file_lock *lock, pid_t pid)
{
	const struct inode *inode = file_inode(lock->c.flc_file);
	const char *kind = lock->c.flc_flags & FL_FLOCK  ? "FLOCK " :
			   lock->c.flc_flags & FL_OFDLCK ? "OFDLCK" : "POSIX ";
	char last[24] = "EOF";

	if (lock->fl_end != OFFSET_MAX)
		snprintf(last, sizeof(last), "%lld", lock->fl_end);
	return scnprintf(out, LOCKS_LINE_MAX,
			 "lock:\t%llu: %s ADVISORY  %s %d %02x:%02x:%llu %lld %s\n", number, kind,
			 lock_is_write(lock) ? "WRITE" : "READ", pid, MAJOR(inode->i_sb->s_dev),
			 MINOR(inode->i_sb->s_dev), (u64)inode->i_ino, lock->fl_start, last);
}

s64 holon_locks_describe(struct file *file, struct pid_namespace *pids, const struct kpi_op *op)
{
	struct file_lock_context *locks = locks_inode_context(file_inode(file));
	const fl_owner_t owner = (fl_owner_t)op->args[0];
	struct file_lock *lock;
	size_t len = 0;
	u64 number = 0;

	if (!locks)
		return 0;
	guard(spinlock)(&locks->flc_lock);
	for (int i = 0; i < 2; i++) {
		list_for_each_entry(lock, i ? &locks->flc_posix : &locks->flc_flock, c.flc_list) {
			if (lock->c.flc_file != file ||
			    (lock->c.flc_owner != file && lock->c.flc_owner != owner) ||
			    ++number <= op->args[1])
				continue;
			if (op->out_len - len < LOCKS_LINE_MAX)
				return len;
			len += locks_format((char *)op->out + len, number, lock,
					    locks_shown_pid(lock, pids, op->args[3]));
		}
	}
	return len;
}

/* The task in whose directory a file of fdinfo is. procfs keeps its own record of that private. */
static struct task_struct *locks_task_of_fdinfo(const struct file *info)
{
	const struct dentry *dir = info ? info->f_path.dentry->d_parent->d_parent : NULL;
	int id;

	if (!dir || dir->d_sb->s_magic != PROC_SUPER_MAGIC ||
	    kstrtoint((const char *)dir->d_name.name, 10, &id))
		return NULL;
	guard(rcu)();
	return get_pid_task(find_pid_ns(id, proc_pid_ns(dir->d_sb)), PIDTYPE_PID);
}

/* The kernel lists only the locks that it keeps itself, and these are at home. */
void holonfs_show_locks(struct seq_file *m, struct file *file)
{
	struct task_struct *task __free(put_task) = locks_task_of_fdinfo(m->file);
	u8 *text __free(kvfree) = task ? kvmalloc(LOCKS_PART_LEN, GFP_KERNEL) : NULL;
	struct kpi_op op = { .code = KPI_OP_LIST_LOCKS, .out = text, .out_len = LOCKS_PART_LEN };

	if (!text)
		return;
	op.args[0] = kpi_lock_owner(task);
	op.args[3] = holon_lock_process(task);
	for (int part = 0; part < LOCKS_PARTS_MAX && !seq_has_overflowed(m); part++) {
		const s64 len = kapi_open_call(file->private_data, &op);

		if (len > 0)
			seq_write(m, text, len);
		if (len <= LOCKS_PART_LEN - LOCKS_LINE_MAX)
			return;
		for (s64 at = 0; at < len; at++)
			op.args[1] += text[at] == '\n';
	}
}
