// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Gives a call of a balanced job a second chance if it has failed with ESRCH at home, because its
 * process, thread or group may be on another node. The guard's probe would slow every call of the
 * job, so kprobes watch only these few.
 */
#include <linux/kprobes.h>
#include <linux/module.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <linux/workqueue.h>

#include "job_namespaces.h"
#include "syscall_guard.h"
#include "task_work.h"

static struct kprobe missed_probes[] = {
	{ .symbol_name = "__x64_sys_kill" },
	{ .symbol_name = "__x64_sys_tgkill" },
	{ .symbol_name = "__x64_sys_tkill" },
	{ .symbol_name = "__x64_sys_rt_sigqueueinfo" },
	{ .symbol_name = "__x64_sys_rt_tgsigqueueinfo" },
	{ .symbol_name = "__x64_sys_getpgid" },
	{ .symbol_name = "__x64_sys_getsid" },
};
/* How many are registered. Only the work item changes it. */
static unsigned int missed_count;

/* As in syscall_defer.c, this precedes signal delivery and a freeze. */
static void missed_run(struct callback_head *work)
{
	struct pt_regs *regs = task_pt_regs(current);
	struct kpi_syscall call;

	if (regs->orig_ax != -1 && regs->ax == -ESRCH && !(current->flags & PF_EXITING)) {
		clear_notify_signal();
		holon_syscall_read(regs, &call);
		/* Work that is already queued could not interrupt a wait. */
		regs->ax = work->next || task_work_pending(current) ? -ERESTARTNOINTR :
								      kapi_syscall_missed(&call);
		set_thread_flag(TIF_NOTIFY_SIGNAL);
	}
	kfree(work);
	module_put(THIS_MODULE);
}

static int missed_on_call(struct kprobe *probe, struct pt_regs *regs)
{
	struct callback_head *work;

	if (!holon_job_balanced(current) || holon_syscall_is_away() || holon_caller_is_helper() ||
	    !try_module_get(THIS_MODULE))
		return 0;
	work = kzalloc(sizeof(*work), GFP_ATOMIC | __GFP_NOWARN);
	if (work)
		init_task_work(work, missed_run);
	if (!work || holon_task_work_add(current, work, TWA_RESUME)) {
		kfree(work);
		module_put(THIS_MODULE);
	}
	return 0;
}

/* Patching kernel text is slow, so no move waits for it. */
static void missed_register(struct work_struct *work)
{
	for (; missed_count < ARRAY_SIZE(missed_probes); missed_count++) {
		missed_probes[missed_count].pre_handler = missed_on_call;
		if (register_kprobe(&missed_probes[missed_count]))
			break;
	}
}

static DECLARE_WORK(missed_work, missed_register);

void kpi_syscall_watch_missed(void)
{
	static unsigned long is_started;

	if (!test_and_set_bit(0, &is_started))
		queue_work(system_long_wq, &missed_work);
}

void holon_missed_fini(void)
{
	struct kprobe *probes[ARRAY_SIZE(missed_probes)];

	disable_work_sync(&missed_work);
	for (unsigned int i = 0; i < missed_count; i++)
		probes[i] = &missed_probes[i];
	unregister_kprobes(probes, missed_count);
}
