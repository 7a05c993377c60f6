// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Finishes an intercepted system call in task work. That work precedes signal delivery, and also a
 * freeze, because park_run() lets all other work go first. kpi_park_quiesce() covers its last
 * instructions at unload.
 */
#include <linux/module.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>

#include "kpi.h"
#include "syscall_guard.h"
#include "task_work.h"

struct deferred_call {
	struct callback_head work;
	void *data;
	u64 result;
};

static void deferred_free(struct deferred_call *call)
{
	kfree(call);
	module_put(THIS_MODULE);
}

/* The probe has rewound the call, so it is simply made again unless it runs here. */
static void deferred_run(struct callback_head *work)
{
	struct deferred_call *call = container_of(work, struct deferred_call, work);
	struct pt_regs *regs = task_pt_regs(current);

	/* A ptrace stop runs task work with this flag still set, which would end every wait. */
	clear_notify_signal();
	/* Work that is already queued could not interrupt a wait, and may be a freeze. */
	if (work->next || task_work_pending(current) || (current->flags & PF_EXITING)) {
		kapi_syscall_deferred(call->data, false);
	} else {
		regs->orig_ax = regs->ax;
		regs->ax = -ENOSYS;
		regs->ip += SYSCALL_INSN_LEN;
		regs->ax = kapi_syscall_deferred(call->data, true);
	}
	/* The signal code must see a restart code, wherever this work has been run from. */
	set_thread_flag(TIF_NOTIFY_SIGNAL);
	deferred_free(call);
}

static void deferred_replace(struct callback_head *work)
{
	struct deferred_call *call = container_of(work, struct deferred_call, work);
	struct pt_regs *regs = task_pt_regs(current);

	/* Earlier work may have rewound the call. */
	if (regs->orig_ax != -1 && !IS_ERR_VALUE(regs->ax))
		regs->ax = call->result;
	deferred_free(call);
}

/* A system call preserves the registers of its arguments. */
static void deferred_restore(struct callback_head *work)
{
	struct deferred_call *call = container_of(work, struct deferred_call, work);

	*(unsigned long *)call->data = call->result;
	deferred_free(call);
}

static int deferred_add(const struct deferred_call *from, enum task_work_notify_mode mode)
{
	struct deferred_call *call;
	int rc;

	if (!try_module_get(THIS_MODULE))
		return -ESHUTDOWN;
	call = kmemdup(from, sizeof(*from), GFP_KERNEL);
	rc = call ? holon_task_work_add(current, &call->work, mode) : -ENOMEM;
	if (rc)
		deferred_free(call);
	return rc;
}

int kpi_syscall_defer(void *data)
{
	const struct deferred_call call = { .work.func = deferred_run, .data = data };

	return deferred_add(&call, TWA_SIGNAL);
}

int kpi_syscall_replace_result(u64 value)
{
	const struct deferred_call call = { .work.func = deferred_replace, .result = value };

	return deferred_add(&call, TWA_RESUME);
}

int kpi_syscall_replace_argument(size_t index, u64 value)
{
	unsigned long *reg = index ? &current_pt_regs()->si : &current_pt_regs()->di;
	const struct deferred_call call = {
		.work.func = deferred_restore, .data = reg, .result = *reg
	};
	const int rc = index > 1 ? -EINVAL : deferred_add(&call, TWA_RESUME);

	if (!rc)
		*reg = value;
	return rc;
}

/* The entry code reads the number again after the probe. A seccomp filter has seen the original. */
int kpi_syscall_replace_call(u32 number, u64 first)
{
	const int rc = kpi_syscall_replace_argument(0, first);

	if (!rc)
		current_pt_regs()->orig_ax = number;
	return rc;
}
