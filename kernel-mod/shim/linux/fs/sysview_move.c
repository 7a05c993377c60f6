// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Saves and restores open files of /proc and /sys, whether or not they are in the system view. */
#include <linux/cgroup.h>
#include <linux/cred.h>
#include <linux/seq_file.h>
#include <linux/uio.h>

#include "sysview.h"

struct seq_file *holon_proc_seq(struct file *file)
{
	const bool is_proc = file_inode(file)->i_sb->s_magic == PROC_SUPER_MAGIC;

	return is_proc && file->f_op->read == seq_read ? file->private_data : NULL;
}

ssize_t holon_seq_read(struct file *file, u8 *out, size_t len, loff_t pos)
{
	struct kvec vec = { out, len };
	struct iov_iter to;
	struct kiocb iocb;

	init_sync_kiocb(&iocb, file);
	iocb.ki_pos = pos;
	iov_iter_kvec(&to, ITER_DEST, &vec, 1, len);
	return seq_read_iter(&iocb, &to);
}

/* Makes a read at `pos` return `unread`, and then the records from `index` on. */
int holon_seq_resume(struct seq_file *seq, loff_t pos, loff_t index, const u8 *unread, size_t len)
{
	const size_t size = PAGE_ALIGN(len + 1);
	char *buffer __free(kvfree) = kvmalloc(size, GFP_KERNEL_ACCOUNT);

	if (!buffer)
		return -ENOMEM;
	memcpy(buffer, unread, len);
	guard(mutex)(&seq->lock);
	swap(seq->buf, buffer);
	seq->size = size;
	seq->from = 0;
	seq->count = len;
	seq->index = index;
	seq->read_pos = pos;
	return 0;
}

s64 kpi_sysview_unread(struct kpi_file *f, u64 *index, u8 *out, size_t len)
{
	struct file *file = (struct file *)f;
	struct seq_file *seq = holon_proc_seq(sysview_real_file(file));
	s64 rc = -ENODATA;

	/* A process outside the frozen tree may be reading it, into memory that never arrives. */
	if (!seq || !mutex_trylock(&seq->lock))
		return rc;
	if (seq->buf && seq->read_pos == file->f_pos && seq->count <= len) {
		memcpy(out, seq->buf + seq->from, seq->count);
		*index = seq->index;
		rc = seq->count;
	}
	mutex_unlock(&seq->lock);
	return rc;
}

/*
 * Steps to a record, and returns the index that was reached. A file such as maps keeps a cursor of
 * its own, and others would use a peer's index unchecked. In maps, the last ones are negative.
 */
static loff_t sysview_skip_records(struct seq_file *seq, u64 wanted)
{
	loff_t index = 0;
	void *record;

	guard(mutex)(&seq->lock);
	record = seq->op->start(seq, &index);
	while (!IS_ERR_OR_NULL(record) && (u64)index < wanted)
		record = seq->op->next(seq, record, &index);
	seq->op->stop(seq, record);
	return index;
}

int kpi_sysview_resume(struct kpi_file *file, u64 pos, u64 index, const u8 *unread, size_t len)
{
	struct seq_file *seq = holon_proc_seq(sysview_real_file((struct file *)file));

	return seq ? holon_seq_resume(seq, pos, sysview_skip_records(seq, index), unread, len) : 0;
}

/* When a process is reaped, procfs unhashes its directory, but not the open files in it. */
bool kpi_sysview_is_gone(struct kpi_file *file)
{
	const struct dentry *at = sysview_real_file((struct file *)file)->f_path.dentry;

	guard(rcu)();
	while (!IS_ROOT(at) && !d_unhashed(at))
		at = READ_ONCE(at->d_parent);
	return !IS_ROOT(at);
}

/* The file pins the mm_struct that it was opened for, so no other can have that address. */
bool kpi_sysview_is_memory_of(struct kpi_file *file, struct task_struct *task)
{
	const void *mm = sysview_real_file((struct file *)file)->private_data;

	return mm && mm == READ_ONCE(task->mm);
}

s64 kpi_sysview_own_cgroup(u8 *out, size_t len)
{
	guard(rcu)();
	return cgroup_path(task_dfl_cgroup(current), (char *)out, len);
}

struct kpi_file *kpi_sysview_real(struct kpi_file *file)
{
	return (struct kpi_file *)get_file(sysview_real_file((struct file *)file));
}

/*
 * A process is not dumpable while it is being restored, so its entries belong to root. The added
 * capability remains in f_cred, where procfs never looks for it.
 */
struct kpi_file *kpi_sysview_open_own(const u8 *path_z, u32 flags, u32 mode, int *err)
{
	struct cred *cred = prepare_creds();
	const struct cred *before;
	struct kpi_file *file;

	*err = -ENOMEM;
	if (!cred)
		return NULL;
	cap_raise(cred->cap_effective, CAP_DAC_OVERRIDE);
	before = override_creds(cred);
	file = kpi_file_open_exactly(path_z, flags, mode, err);
	put_cred(revert_creds(before));
	return file;
}
