// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Registers the probe of syscall_guard.c while anything needs it, and tells how it treats the
 * caller. A probe puts tasks on the slow entry path, and syscall_exempt.c takes those that do not
 * need it off that path again.
 */
#include <linux/compat.h>
#include <linux/sched/task_stack.h>
#include <linux/tracepoint.h>
#include <linux/workqueue.h>
#include <asm/syscall.h>

#include "job_namespaces.h"
#include "syscall_guard.h"

/* Registering patches kernel text on all CPUs, which a series of short jobs should do only once. */
#define GUARD_LINGER (60 * HZ)

static struct tracepoint *guard_point;
static holon_syscall_probe guard_probe;
/* Protects guard_probing, and orders increments of guard_users against the unregistration. */
static DEFINE_MUTEX(guard_mutex);
static bool guard_probing;
static atomic_t guard_users = ATOMIC_INIT(0);

/* The restore helper's inode. The reference keeps its address from being reused. */
static struct inode *helper;

bool holon_is_helper(const struct inode *inode)
{
	return inode == READ_ONCE(helper);
}

void kpi_helper_set(struct kpi_file *file)
{
	struct inode *new = file ? igrab(file_inode((struct file *)file)) : NULL;

	iput(xchg(&helper, new));
}

bool holon_caller_is_helper(void)
{
	struct file *exe;

	if (!current->mm)
		return true;
	guard(rcu)();
	/* The caller's address space pins its executable. */
	exe = rcu_dereference(current->mm->exe_file);
	return !exe || holon_is_helper(file_inode(exe)) ||
	       holon_job_is_init_program(file_inode(exe));
}

bool kpi_syscall_guarded(void)
{
	return atomic_read(&guard_users) && holon_job_hook() == KPI_HOOK_GUARDED &&
	       !holon_caller_is_helper();
}

bool holon_syscall_is_away(void)
{
	const u32 hook = holon_job_hook();

	return (hook == KPI_HOOK_AWAY || hook == KPI_HOOK_GUARDED) && !holon_caller_is_helper();
}

void holon_syscall_read(struct pt_regs *regs, struct kpi_syscall *call)
{
	unsigned long args[6];

	syscall_get_arguments(current, regs, args);
	memcpy(call->args, args, sizeof(args));
	/* The 32-bit calls have other numbers. They count as unknown. */
	call->number = in_compat_syscall() ? U32_MAX : syscall_get_nr(current, regs);
}

bool kpi_syscall_current(struct kpi_syscall *out)
{
	struct pt_regs *regs = task_pt_regs(current);

	/* Only a call in progress still has the preset result, unlike the task work after it. */
	if ((current->flags & (PF_KTHREAD | PF_USER_WORKER | PF_EXITING)) ||
	    syscall_get_nr(current, regs) == -1 || regs->ax != -ENOSYS)
		return false;
	holon_syscall_read(regs, out);
	return true;
}

int holon_syscall_hook_get(void)
{
	if (atomic_inc_not_zero(&guard_users))
		return 0;
	guard(mutex)(&guard_mutex);
	if (!guard_probing) {
		int rc = tracepoint_probe_register(guard_point, guard_probe, NULL);

		if (rc)
			return rc;
		guard_probing = true;
		holon_exempt_set_guard(true);
	}
	atomic_inc(&guard_users);
	return 0;
}

bool kpi_syscall_is_probing(void)
{
	return READ_ONCE(guard_probing);
}

static void guard_stop_if_unused(struct work_struct *work)
{
	guard(mutex)(&guard_mutex);
	if (guard_probing && !atomic_read(&guard_users)) {
		holon_exempt_set_guard(false);
		tracepoint_probe_unregister(guard_point, guard_probe, NULL);
		guard_probing = false;
	}
}

static DECLARE_DELAYED_WORK(guard_stop, guard_stop_if_unused);

void holon_syscall_hook_put(void)
{
	if (atomic_dec_and_test(&guard_users))
		schedule_delayed_work(&guard_stop, GUARD_LINGER);
}

static void guard_match(struct tracepoint *tp, void *unused)
{
	if (!strcmp(tp->name, "sys_enter"))
		guard_point = tp;
}

int holon_syscall_hook_init(holon_syscall_probe probe)
{
	guard_probe = probe;
	for_each_kernel_tracepoint(guard_match, NULL);
	/* The probe sleeps in requests to the home. */
	if (!guard_point || !tracepoint_is_faultable(guard_point))
		return -ENOENT;
	return 0;
}

void holon_syscall_hook_fini(void)
{
	disable_delayed_work_sync(&guard_stop);
	holon_exempt_fini();
	if (guard_probing)
		tracepoint_probe_unregister(guard_point, guard_probe, NULL);
	guard_probing = false;
	tracepoint_synchronize_unregister();
}
