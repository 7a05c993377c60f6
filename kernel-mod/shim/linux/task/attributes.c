// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Dumps and restores the scheduling and prctl() attributes of a thread and its address space. */
#include <linux/iocontext.h>
#include <linux/ioprio.h>
#include <linux/mm.h>
#include <linux/sched.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <uapi/linux/sched/types.h>
#include <asm/fpu/types.h>

#include "kpi.h"

/* Set by prctl and /proc, and kept by an exec. */
#define MM_FLAGS (MMF_DUMP_FILTER_MASK | MMF_DISABLE_THP_MASK | MMF_HAS_MDWE_MASK | \
		  BIT(MMF_HAS_MDWE_NO_INHERIT) | MMF_VM_MERGE_ANY_MASK)

/* Images carry these bits to other kernels. */
static_assert(MMF_DUMP_FILTER_MASK == 0x7fc && MMF_DISABLE_THP_EXCEPT_ADVISED == 23 &&
	      MMF_DISABLE_THP_COMPLETELY == 24 && MMF_HAS_MDWE == 28 &&
	      MMF_HAS_MDWE_NO_INHERIT == 29 && MMF_VM_MERGE_ANY == 30);

/* The top of kpi_attributes.mm_flags has the keys from pkey_alloc(2). Older releases ignore it. */
#define PKEYS_SHIFT 48

static u64 get_mm_flags(struct mm_struct *mm)
{
	u64 keys = 0;

#ifdef CONFIG_X86_INTEL_MEMORY_PROTECTION_KEYS
	const int execute_only = READ_ONCE(mm->context.execute_only_pkey);

	keys = READ_ONCE(mm->context.pkey_allocation_map) & ~BIT(0) & ~BIT(max(execute_only, 0));
#endif
	return (__mm_flags_get_word(mm) & MM_FLAGS) | keys << PKEYS_SHIFT;
}

static void set_mm_flags(struct mm_struct *mm, u64 flags)
{
	__mm_flags_set_mask_bits_word(mm, MM_FLAGS, flags & MM_FLAGS);
#ifdef CONFIG_X86_INTEL_MEMORY_PROTECTION_KEYS
	if (cpu_feature_enabled(X86_FEATURE_OSPKE) && flags >> PKEYS_SHIFT &&
	    !mmap_write_lock_killable(mm)) {
		mm->context.pkey_allocation_map |= flags >> PKEYS_SHIFT;
		mmap_write_unlock(mm);
	}
#endif
}

/* The permissions of ARCH_REQ_XCOMP_PERM, which belong to the process and end with an exec. */
static void get_amx_permissions(struct task_struct *task, struct kpi_attributes *out)
{
	const struct fpu *fpu;

	guard(rcu)();
	if (!pid_alive(task) || (task->flags & PF_KTHREAD))
		return;
	/* This is x86_task_fpu(), which is not exported with CONFIG_X86_DEBUG_FPU. */
	fpu = (const void *)(READ_ONCE(task->group_leader) + 1);
	out->may_use_amx = !!(READ_ONCE(fpu->perm.__state_perm) & XFEATURE_MASK_XTILE_DATA);
	out->guests_may_use_amx =
		!!(READ_ONCE(fpu->guest_perm.__state_perm) & XFEATURE_MASK_XTILE_DATA);
}

void kpi_attributes_get(struct task_struct *task, struct kpi_attributes *out)
{
	out->nice = task_nice(task);
	out->oom_score_adj = task->signal->oom_score_adj;
	out->personality = task->personality;
	out->is_fork = !!(task->flags & PF_FORKNOEXEC);
	out->policy = task->policy;
	out->reset_on_fork = task->sched_reset_on_fork;
	out->slice_ns = task->se.custom_slice ? task->se.slice : 0;
	out->parent_death_signal = task->pdeath_signal;
	out->timer_slack_ns = task->timer_slack_ns;
	out->timer_slack_default_ns = task->default_timer_slack_ns;
	out->subreaper = task->signal->is_child_subreaper;
	out->chooses_timer_ids = task->signal->timer_create_restore_ids;
#ifdef CONFIG_AUDIT
	out->has_audit_ids = true;
	out->login_uid = __kuid_val(task->loginuid);
	out->audit_session = task->sessionid;
#endif
	get_amx_permissions(task, out);
	task_lock(task);
	out->io_priority = task->io_context ? task->io_context->ioprio : IOPRIO_DEFAULT;
	out->mm_flags = task->mm ? get_mm_flags(task->mm) : 0;
	task_unlock(task);
}

static void set_scheduling(const struct kpi_attributes *in)
{
	struct sched_attr attr = {
		.size = sizeof(attr),
		.sched_policy = in->policy,
		.sched_flags = in->reset_on_fork ? SCHED_FLAG_RESET_ON_FORK : 0,
		.sched_nice = in->nice,
		.sched_runtime = in->slice_ns,
	};

	/* An image has only non-real-time policies, so this cannot be refused. */
	sched_setattr_nocheck(current, &attr);
}

void kpi_attributes_set(const struct kpi_attributes *in)
{
	current->personality = in->personality;
	kpi_oom_score_set(in->oom_score_adj);
	if (in->is_fork)
		current->flags |= PF_FORKNOEXEC;
	set_scheduling(in);
	set_task_ioprio(current, in->io_priority);
	current->pdeath_signal = in->parent_death_signal;
	current->timer_slack_ns = in->timer_slack_ns;
	current->default_timer_slack_ns = in->timer_slack_default_ns;
	current->signal->is_child_subreaper = in->subreaper;
	current->signal->timer_create_restore_ids = !!in->chooses_timer_ids;
#ifdef CONFIG_AUDIT
	/* A write to /proc/self/loginuid would start a new session, and log it as a login. */
	if (in->has_audit_ids) {
		current->loginuid = KUIDT_INIT(in->login_uid);
		current->sessionid = in->audit_session;
	}
#endif
	set_mm_flags(current->mm, in->mm_flags);
}
