// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Runs module code in a task's own context, just before it returns to user mode. */
#include <linux/hrtimer.h>
#include <linux/module.h>
#include <linux/ratelimit.h>
#include <linux/rcupdate.h>
#include <linux/sched.h>
#include <linux/sched/jobctl.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/stacktrace.h>
#include <linux/uaccess.h>
#include <linux/workqueue.h>
#include <asm/sigframe.h>
#include <asm/syscall.h>
#include <asm/vdso.h>

#include "kpi.h"
#include "rseq.h"
#include "syscall_resume.h"
#include "task_work.h"
#include "thread_exit.h"

/*
 * How often a task is interrupted again to find it outside the vDSO. The pause grows with each try,
 * so that a slow machine makes progress too. Even a loop that only reads the clock leaves the vDSO
 * within some dozen tries; the bound is for a program that spins there on purpose.
 */
#define VDSO_TRIES_MAX 1000
#define VDSO_PAUSE_NS(tries) ((20 + (tries)) * NSEC_PER_USEC)
/* A signal handler need never return, so it gets only about 90 ms. */
#define HANDLER_TRIES_MAX 400
/* How far above the stack pointer a signal frame is looked for. */
#define HANDLER_STACK_MAX (2 * PAGE_SIZE)
#define LATE_FRAMES_MAX 20

struct park {
	struct callback_head work;
	void *data;
	/* The rest is used only for a task that must be outside the vDSO. */
	struct task_struct *task;
	struct hrtimer retry;
	struct work_struct missed;
	ktime_t deadline; /* of the system call in which it slept */
	u32 tries;
};

static atomic64_t outstanding = ATOMIC64_INIT(0);

static void park_free(struct park *park)
{
	if (park->task)
		put_task_struct(park->task);
	kfree(park);
}

static bool is_vdso_address(unsigned long ip)
{
	const struct mm_struct *mm = current->mm;

	return ip - (unsigned long)mm->context.vdso < mm->context.vdso_image->size;
}

/* After any system call but getrandom(2), the vDSO only returns the result. */
static bool needs_vdso_data(struct pt_regs *regs)
{
	const int number = syscall_get_nr(current, regs);

	return is_vdso_address(regs->ip) && (number == -1 || number == __NR_getrandom);
}

/* The blocked signals whose handlers could be running. */
static unsigned long blocked_with_handler(void)
{
	unsigned long blocked = current->blocked.sig[0];
	unsigned int bit;

	for_each_set_bit(bit, &blocked, _NSIG) {
		const struct sigaction *action = &current->sighand->action[bit].sa;

		/* An action that a running handler has reset still has flags. */
		if (!READ_ONCE(action->sa_handler) && !READ_ONCE(action->sa_flags))
			__clear_bit(bit, &blocked);
	}
	return blocked;
}

/*
 * Whether the caller runs a signal handler that will return into the vDSO. The kernel records
 * signal frames only on the user's stack, where old ones remain too. A frame counts if a signal is
 * blocked now that was not when it was built. A wrong guess delays the freeze, and refuses a move
 * to another kernel.
 */
static bool handler_returns_to_vdso(unsigned long sp)
{
	/* Frames begin 8 bytes below a multiple of 16. The return has already popped those 8. */
	const unsigned long first = round_down(sp, 16) - 8, blocked = blocked_with_handler();

	if (!blocked)
		return false;
	for (unsigned long offset = 0; offset < HANDLER_STACK_MAX; offset += 16) {
		const struct rt_sigframe __user *frame = (void __user *)(first + offset);
		const struct ucontext __user *uc = &frame->uc;
		unsigned long ip, mask;
		u16 cs;

		if (copy_from_user_nofault(&ip, &uc->uc_mcontext.ip, sizeof(ip))) {
			/* The handler need not have touched all of its stack. Try the next page. */
			offset += round_down(~(unsigned long)&uc->uc_mcontext.ip % PAGE_SIZE, 16);
			continue;
		}
		if (is_vdso_address(ip) &&
		    !copy_from_user_nofault(&cs, &uc->uc_mcontext.cs, sizeof(cs)) &&
		    !copy_from_user_nofault(&mask, &uc->uc_sigmask, sizeof(mask)) &&
		    cs == __USER_CS && (blocked & ~mask))
			return true;
	}
	return false;
}

static bool is_interrupted(long error)
{
	return error == -EINTR || error == -ERESTARTSYS || error == -ERESTARTNOINTR ||
	       error == -ERESTARTNOHAND || error == -ERESTART_RESTARTBLOCK;
}

/*
 * The vDSO reads the node's clock and then, after its sequence check, the offset of the time
 * namespace. A thread that moved in between would combine the values of two nodes. Under another
 * kernel, the old code could not continue at all.
 */
static bool is_in_vdso(u32 tries)
{
	struct pt_regs *regs = task_pt_regs(current);
	const struct mm_struct *mm = current->mm;

	if (tries >= VDSO_TRIES_MAX || kpi_current_exiting() || !mm || !mm->context.vdso_image)
		return false;
	/* We may have interrupted this call, which must not return EINTR to the program. */
	if (syscall_get_nr(current, regs) != -1 && is_interrupted(syscall_get_error(current, regs)))
		return false;
	/* Nor must it return a short count. */
	if (holon_transfer_may_be_short(regs))
		return false;
	/* A stopped thread cannot run on. In getrandom(2) it holds no clock value, and parks. */
	if (needs_vdso_data(regs))
		return syscall_get_nr(current, regs) == -1 ||
		       !(current->jobctl & JOBCTL_STOP_PENDING);
	/* The handler of a stopped thread makes no progress. */
	return tries < HANDLER_TRIES_MAX && !(current->jobctl & JOBCTL_STOP_PENDING) &&
	       handler_returns_to_vdso(regs->sp);
}

bool kpi_park_in_vdso(void)
{
	struct pt_regs *regs = task_pt_regs(current);

	return current->mm && current->mm->context.vdso_image &&
	       (needs_vdso_data(regs) || handler_returns_to_vdso(regs->sp));
}

static void park_missed(struct work_struct *work)
{
	struct park *park = container_of(work, struct park, missed);

	kapi_park_missed(park->data);
	park_free(park);
	atomic64_dec(&outstanding);
	module_put(THIS_MODULE);
}

/* Asks a thread to freeze. It cannot leave the call in which it sleeps without seeing the work. */
static int park_add_with_deadline(struct park *park)
{
	struct task_struct *task = park->task;
	int rc;

	/* As soon as the work is added, the task may run it, free the request and exit. */
	guard(rcu)();
	scoped_guard(raw_spinlock_irqsave, &task->pi_lock) {
		park->deadline = holon_timeout_of_sleeper(task);
		rc = park->deadline ? holon_task_work_add(task, &park->work, TWA_RESUME) : -EAGAIN;
	}
	if (rc)
		return holon_task_work_add(task, &park->work, TWA_SIGNAL);
	/* If it has woken by itself and parked already, this has no effect. */
	holon_task_interrupt(task);
	return 0;
}

/* Task work that added itself again would run at once, before any user code. So a timer adds it. */
static enum hrtimer_restart park_retry(struct hrtimer *timer)
{
	struct park *park = container_of(timer, struct park, retry);

	if (park_add_with_deadline(park))
		schedule_work(&park->missed);
	return HRTIMER_NORESTART;
}

static void park_run(struct callback_head *work)
{
	struct park *park = container_of(work, struct park, work);
	void *data = park->data;
	bool ends;

	/*
	 * The rest of the detached work list would not run while we sleep, and would be lost if the
	 * task exits here. Requeue this work until it is the last.
	 */
	if (work->next && !holon_task_work_add(current, work, TWA_SIGNAL))
		return;
	holon_recvmmsg_interrupted(current_pt_regs());
	if (park->task && is_in_vdso(park->tries)) {
		hrtimer_start(&park->retry, VDSO_PAUSE_NS(park->tries++), HRTIMER_MODE_REL);
		return;
	}
	if (park->task)
		holon_timeout_interrupted(park->deadline);
	park_free(park);
	kpi_restart_note();
	ends = data && kapi_parked(data);
	if (!ends) {
		holon_timeout_resume();
		holon_rewound_mark();
		/* Only the last request does this, or it and the transfer could both give way. */
		if (kpi_current_exiting() || !holon_task_work_is_queued(park_run))
			holon_transfer_resume();
		holon_rseq_resume();
	} else if (!HOLON_HAS_DO_EXIT && !kpi_current_exiting()) {
		holon_thread_retire();
	}
	atomic64_dec(&outstanding);
	module_put(THIS_MODULE);
	if (HOLON_HAS_DO_EXIT && ends && !kpi_current_exiting())
		do_exit(0);
}

int kpi_park_request(struct task_struct *task, void *data, bool outside_vdso)
{
	struct park *park;
	int rc;

	/* These tasks never return to user mode. */
	if (task->flags & (PF_KTHREAD | PF_USER_WORKER))
		return -EINVAL;
	if (!try_module_get(THIS_MODULE))
		return -ESHUTDOWN;
	park = kzalloc(sizeof(*park), GFP_KERNEL);
	if (!park) {
		module_put(THIS_MODULE);
		return -ENOMEM;
	}
	park->data = data;
	init_task_work(&park->work, park_run);
	if (outside_vdso) {
		park->task = get_task_struct(task);
		hrtimer_setup(&park->retry, park_retry, CLOCK_MONOTONIC, HRTIMER_MODE_REL);
		INIT_WORK(&park->missed, park_missed);
	}
	atomic64_inc(&outstanding);
	if (outside_vdso)
		rc = park_add_with_deadline(park);
	else
		rc = holon_task_work_add(task, &park->work, TWA_SIGNAL);
	if (rc) {
		atomic64_dec(&outstanding);
		park_free(park);
		module_put(THIS_MODULE);
	}
	return rc;
}

void kpi_park_log_late(struct task_struct *task)
{
	static DEFINE_RATELIMIT_STATE(limit, 10 * HZ, 2);
	unsigned long frames[LATE_FRAMES_MAX];
	unsigned int count = 0;

	if (!__ratelimit(&limit))
		return;
#ifdef CONFIG_STACKTRACE
	count = stack_trace_save_tsk(task, frames, ARRAY_SIZE(frames), 0);
#endif
	pr_info("holon: thread %d did not stop in time, and is in state %c\n", task_pid_nr(task),
		task_state_to_char(task));
	for (unsigned int i = 0; i < count; i++)
		pr_info("holon:   in %ps\n", (void *)frames[i]);
}

u64 kpi_park_outstanding(void)
{
	return atomic64_read(&outstanding);
}

/* Task work still executes module code after its module_put(), so wait until it has returned. */
void kpi_park_quiesce(void)
{
	synchronize_rcu_tasks();
}
