// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Replaces device and inode numbers in the results of a job's stat calls. Only the program's buffer
 * changes, so the kernel, holonfs and the daemon go on using the real numbers.
 */
#include <linux/bsearch.h>
#include <linux/compat.h>
#include <linux/kdev_t.h>
#include <linux/pid_namespace.h>
#include <linux/slab.h>
#include <linux/stat.h>
#include <linux/uaccess.h>

#include "kpi.h"
#include "../task/job_aliases.h"
#include "../task/syscall_guard.h"
#include "../task/task_work.h"

struct alias_call {
	struct callback_head work;
	void __user *buffer;
	bool is_statx;
};

static const struct kpi_aliases *aliases_of_caller(void)
{
	return holon_aliases_of(task_active_pid_ns(current));
}

static int alias_compare(const void *key, const void *entry)
{
	const struct alias_id *a = key, *b = entry;

	if (a->device != b->device)
		return a->device < b->device ? -1 : 1;
	return a->inode < b->inode ? -1 : a->inode > b->inode;
}

static struct alias_id alias_find(const struct kpi_aliases *aliases, struct alias_id id)
{
	const struct alias_entry *found =
		bsearch(&id, aliases->entries, aliases->count, sizeof(*found), alias_compare);

	return found ? found->to : id;
}

static struct alias_id alias_of(struct alias_id id)
{
	const struct kpi_aliases *aliases;

	guard(rcu)();
	aliases = aliases_of_caller();
	if (!aliases)
		return id;
	id.device = alias_find(aliases, (struct alias_id){ .device = id.device }).device;
	return id.inode ? alias_find(aliases, id) : id;
}

static bool alias_edit_stat(void __user *buffer)
{
	struct alias_id id;

	if (copy_from_user(&id, buffer, sizeof(id)))
		return false;
	id = alias_of(id);
	return !copy_to_user(buffer, &id, sizeof(id));
}

static bool alias_edit_statx(struct statx __user *buffer)
{
	struct alias_id id;
	u32 major, minor;
	dev_t device;

	if (get_user(id.inode, &buffer->stx_ino) || get_user(major, &buffer->stx_dev_major) ||
	    get_user(minor, &buffer->stx_dev_minor))
		return false;
	id.device = new_encode_dev(MKDEV(major, minor));
	id = alias_of(id);
	device = new_decode_dev(id.device);
	return !put_user(id.inode, &buffer->stx_ino) &&
	       !put_user(MAJOR(device), &buffer->stx_dev_major) &&
	       !put_user(MINOR(device), &buffer->stx_dev_minor);
}

/* This precedes signal delivery and a freeze, like the work in task/syscall_defer.c. */
static void alias_after_call(struct callback_head *work)
{
	struct alias_call *call = container_of(work, struct alias_call, work);
	struct pt_regs *regs = task_pt_regs(current);

	if (!(current->flags & PF_EXITING) && !regs->ax &&
	    !(call->is_statx ? alias_edit_statx(call->buffer) : alias_edit_stat(call->buffer)))
		regs->ax = -EFAULT;
	kfree(call);
	module_put(THIS_MODULE);
}

void __user *holon_alias_buffer(struct pt_regs *regs, long number)
{
	unsigned long buffer;

	switch (number) {
	case __NR_stat:
	case __NR_fstat:
	case __NR_lstat:
		buffer = regs->si;
		break;
	case __NR_newfstatat:
		buffer = regs->dx;
		break;
	case __NR_statx:
		buffer = regs->r8;
		break;
	default:
		return NULL;
	}
	guard(rcu)();
	return aliases_of_caller() && !in_compat_syscall() ? (void __user *)buffer : NULL;
}

int holon_alias_result(void __user *buffer, long number)
{
	struct alias_call *call = kmalloc(sizeof(*call), GFP_KERNEL);
	int rc;

	if (!call)
		return -ENOMEM;
	init_task_work(&call->work, alias_after_call);
	call->buffer = buffer;
	call->is_statx = number == __NR_statx;
	/* The job's init has a reference already. */
	__module_get(THIS_MODULE);
	rc = holon_task_work_add(current, &call->work, TWA_RESUME);
	if (rc) {
		kfree(call);
		module_put(THIS_MODULE);
	}
	return rc;
}
