// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Resumes the calls that fail with EINTR after any wake-up (see signal(7)), and keeps their
 * timeouts. The kernel records no deadline for them, so the freeze reads it from the timer on the
 * sleeping thread's stack. The thread later makes the same call again, with unchanged arguments,
 * and a timer of the module ends that call at the old deadline. A call that has already transferred
 * something cannot be made again, so syscall_transfer.c finishes it, by the same deadline.
 */
#include <linux/file.h>
#include <linux/hrtimer.h>
#include <linux/module.h>
#include <linux/net.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/tracepoint.h>
#include <linux/uaccess.h>
#include <linux/workqueue.h>
#include <net/sock.h>
#include <asm/syscall.h>

#include "../net/socket.h"
#include "syscall_guard.h"
#include "syscall_resume.h"
#include "task_work.h"

/* A thread that takes longer to get back into its call starts the timeout again. */
#define TIMEOUT_MARK_LIFE (30 * HZ)
#define TIMEOUT_MARK_MAGIC 0x74756f656d69745fULL

enum timeout_kind {
	TIMEOUT_NO_RESTART,
	TIMEOUT_UNKNOWN, /* it has none, or none that can be kept */
	TIMEOUT_HRTIMER,
	TIMEOUT_OF_SOCKET,
};

/* None of the listed calls has had an effect when it fails with EINTR. */
static enum timeout_kind timeout_kind_of(const struct pt_regs *regs)
{
	switch (regs->orig_ax) {
	case __NR_epoll_wait:
	case __NR_epoll_pwait:
		return (int)regs->r10 > 0 ? TIMEOUT_HRTIMER : TIMEOUT_UNKNOWN;
	case __NR_epoll_pwait2:
	case __NR_semtimedop:
		return regs->r10 ? TIMEOUT_HRTIMER : TIMEOUT_UNKNOWN;
	case __NR_rt_sigtimedwait:
		return regs->dx ? TIMEOUT_HRTIMER : TIMEOUT_UNKNOWN;
	case __NR_semop:
	case __NR_io_getevents:
	case __NR_io_uring_enter:
	case __NR_splice:
		return TIMEOUT_UNKNOWN;
	case __NR_accept:
	case __NR_accept4:
	case __NR_connect:
	case __NR_read:
	case __NR_readv:
	case __NR_recvfrom:
	case __NR_recvmsg:
	case __NR_recvmmsg:
	case __NR_write:
	case __NR_writev:
	case __NR_sendto:
	case __NR_sendmsg:
	case __NR_sendmmsg:
	case __NR_sendfile:
		return TIMEOUT_OF_SOCKET;
	default:
		return TIMEOUT_NO_RESTART;
	}
}

/* The family of the socket in a call's first argument, or 0. */
static int timeout_socket_family(const struct pt_regs *regs, bool *is_proxy)
{
	CLASS(fd, open)(regs->di);
	const struct socket *socket = fd_empty(open) ? NULL : sock_from_file(fd_file(open));

	*is_proxy = socket && holon_proxy_socket_ctx(fd_file(open));
	if (*is_proxy)
		return holon_proxy_socket_family(fd_file(open));
	return socket ? READ_ONCE(socket->ops)->family : 0;
}

static bool timeout_call_receives(const struct pt_regs *regs)
{
	return regs->orig_ax == __NR_recvfrom || regs->orig_ax == __NR_recvmmsg;
}

/* Whether a transfer uses a socket of this node that has a timeout. */
static bool timeout_is_set(const struct pt_regs *regs)
{
	CLASS(fd, open)(regs->di);
	const struct socket *socket = fd_empty(open) ? NULL : sock_from_file(fd_file(open));

	if (!socket || !socket->sk || holon_proxy_socket_ctx(fd_file(open)))
		return false;
	if (timeout_call_receives(regs))
		return READ_ONCE(socket->sk->sk_rcvtimeo) != MAX_SCHEDULE_TIMEOUT;
	return READ_ONCE(socket->sk->sk_sndtimeo) != MAX_SCHEDULE_TIMEOUT;
}

/* Each message of recvmmsg(2) gets the whole timeout, as does each buffer of a Unix sender. */
bool holon_timeout_is_renewed(const struct pt_regs *regs)
{
	bool is_proxy;

	return regs->orig_ax == __NR_recvmmsg ||
	       (!timeout_call_receives(regs) && timeout_socket_family(regs, &is_proxy) == AF_UNIX);
}

/* What a call returns when its time is up. */
static long timeout_result(const struct pt_regs *regs)
{
	bool is_proxy;

	switch (regs->orig_ax) {
	case __NR_epoll_wait:
	case __NR_epoll_pwait:
	case __NR_epoll_pwait2:
		return 0;
	case __NR_connect:
		return timeout_socket_family(regs, &is_proxy) == AF_UNIX ? -EAGAIN : -EINPROGRESS;
	default:
		return -EAGAIN;
	}
}

static __no_sanitize_address ktime_t timeout_of_hrtimer(struct hrtimer *timer)
{
	struct hrtimer_sleeper model;
	bool is_sleeper;

	hrtimer_setup_sleeper_on_stack(&model, CLOCK_MONOTONIC, HRTIMER_MODE_ABS);
	is_sleeper = ACCESS_PRIVATE(timer, function) == ACCESS_PRIVATE(&model.timer, function);
	destroy_hrtimer_on_stack(&model.timer);
	return is_sleeper && hrtimer_is_queued(timer) ? hrtimer_get_softexpires(timer) : 0;
}

/* Only a pending timer is pointed to by its predecessor in the wheel. */
static __no_sanitize_address ktime_t timeout_of_timer(struct timer_list *timer)
{
	const long left = READ_ONCE(timer->expires) - jiffies;
	struct hlist_node *linked;

	if (get_kernel_nofault(linked, READ_ONCE(timer->entry.pprev)) || linked != &timer->entry ||
	    (unsigned long)timer->function < __START_KERNEL_map || abs(left) > INT_MAX)
		return 0;
	return ktime_get() + jiffies_to_nsecs(max(left, 0L) + 1);
}

/* Both kinds of timer are followed by a pointer to the task that they wake. */
ktime_t holon_timeout_of_sleeper(struct task_struct *task)
{
	unsigned long *word, *end;
	enum timeout_kind kind;
	ktime_t deadline = 0;

	/* The lock keeps a task asleep, and so keeps its stack as it is. */
	if (!(READ_ONCE(task->__state) & TASK_INTERRUPTIBLE))
		return 0;
	smp_rmb();
	if (task_is_runnable(task) || smp_load_acquire(&task->on_cpu) ||
	    !(READ_ONCE(task->__state) & TASK_INTERRUPTIBLE))
		return 0;
	kind = timeout_kind_of(task_pt_regs(task));
	if (kind != TIMEOUT_HRTIMER && kind != TIMEOUT_OF_SOCKET)
		return 0;
	word = (void *)task->thread.sp + max(sizeof(struct hrtimer), sizeof(struct timer_list));
	for (end = (void *)task_pt_regs(task); word < end && !deadline; word++) {
		if (READ_ONCE_NOCHECK(*word) != (unsigned long)task)
			continue;
		if (kind == TIMEOUT_HRTIMER)
			deadline = timeout_of_hrtimer((struct hrtimer *)word - 1);
		else
			deadline = timeout_of_timer((struct timer_list *)word - 1);
	}
	return deadline;
}

/*
 * Accompanies a thread through user mode, back into its call. It is kept in the restart block,
 * which these calls do not use. A program that forges one only disturbs its own calls.
 */
struct timeout_mark {
	u64 magic;
	unsigned long number, ip, valid_until;
	ktime_t deadline;
};

static_assert(sizeof(struct timeout_mark) <= sizeof_field(struct restart_block, futex));

static struct timeout_mark *timeout_mark(void)
{
	struct timeout_mark *mark = (void *)&current->restart_block.futex;

	if (mark->magic != TIMEOUT_MARK_MAGIC || !time_before(jiffies, mark->valid_until))
		return NULL;
	return current->restart_block.fn == init_task.restart_block.fn ? mark : NULL;
}

/* The mark, if the registers are those of its call, before or after the kernel has rewound it. */
static struct timeout_mark *timeout_pending_mark(void)
{
	const struct pt_regs *regs = current_pt_regs();
	struct timeout_mark *mark = timeout_mark();

	if (!mark)
		return NULL;
	if (regs->ip == mark->ip)
		return regs->ax == -ERESTARTNOHAND ? mark : NULL;
	return regs->ip == mark->ip - SYSCALL_INSN_LEN && regs->ax == mark->number ? mark : NULL;
}

ktime_t holon_timeout_get(void)
{
	const struct timeout_mark *mark = timeout_pending_mark();

	return mark ? mark->deadline : 0;
}

static void timeout_put_mark(unsigned long number, ktime_t deadline)
{
	/* That function ignores the block, and is not exported. */
	current->restart_block.fn = init_task.restart_block.fn;
	*(struct timeout_mark *)&current->restart_block.futex = (struct timeout_mark){
		.magic = TIMEOUT_MARK_MAGIC,
		.number = number,
		.ip = current_pt_regs()->ip,
		.valid_until = jiffies + TIMEOUT_MARK_LIFE,
		.deadline = deadline,
	};
	holon_exempt_probe_next_call();
}

void holon_timeout_set(ktime_t deadline)
{
	struct pt_regs *regs = current_pt_regs();

	if (timeout_kind_of(regs) == TIMEOUT_NO_RESTART)
		return;
	regs->ax = -ERESTARTNOHAND;
	/* The signal code must see the restart code, wherever this work has been run from. */
	set_thread_flag(TIF_NOTIFY_SIGNAL);
	if (deadline)
		timeout_put_mark(regs->orig_ax, deadline);
}

ktime_t holon_timeout_noted(void)
{
	const struct timeout_mark *mark = timeout_mark();

	return mark && mark->number == -1 && mark->ip == current_pt_regs()->ip ? mark->deadline : 0;
}

/*
 * This mark matches no call. A transfer removes it when it ends. So does the probe at the next
 * call, which is registered while there is a proxy.
 */
void holon_timeout_note(ktime_t deadline)
{
	if (deadline || holon_timeout_noted())
		timeout_put_mark(-1, deadline);
}

static bool timeout_is_spurious_eintr(const struct pt_regs *regs)
{
	return regs->ax == -EINTR && !task_sigpending(current) && !kpi_current_exiting();
}

void holon_timeout_interrupted(ktime_t deadline)
{
	const struct timeout_mark *mark = timeout_pending_mark();
	struct pt_regs *regs = current_pt_regs();
	bool is_proxy;

	if (mark) {
		regs->ip = mark->ip;
		regs->orig_ax = mark->number;
		holon_timeout_set(mark->deadline);
	} else if (timeout_is_spurious_eintr(regs)) {
		/* The timer on the stack may have been that of a wait for another node. */
		mark = timeout_mark();
		if (timeout_kind_of(regs) == TIMEOUT_OF_SOCKET &&
		    (!timeout_socket_family(regs, &is_proxy) || is_proxy))
			deadline = mark ? mark->deadline : 0;
		holon_timeout_set(deadline);
	} else if (holon_transfer_may_be_short(regs) && !holon_timeout_noted() &&
		   timeout_is_set(regs)) {
		holon_timeout_note(deadline);
	}
}

/* A signal ends the call even while the thread is in user mode, where it may wait for its code. */
static void timeout_on_signal(void *data, int signo, struct kernel_siginfo *info,
			      struct k_sigaction *action)
{
	const __sighandler_t handler = action->sa.sa_handler;
	struct timeout_mark *mark = timeout_pending_mark();

	if (!mark || handler == SIG_IGN || (handler == SIG_DFL && sig_kernel_ignore(signo)))
		return;
	current_pt_regs()->ip = mark->ip;
	current_pt_regs()->ax = -EINTR;
	mark->magic = 0;
}

/* Protects the next two. The probes are registered for as long as any mark may be valid. */
static DEFINE_MUTEX(timeout_mutex);
static struct tracepoint *timeout_point;
static bool timeout_is_probing;

static void timeout_stop_probes(struct work_struct *work)
{
	guard(mutex)(&timeout_mutex);
	if (!timeout_is_probing || work_pending(work))
		return;
	tracepoint_probe_unregister(timeout_point, timeout_on_signal, NULL);
	holon_syscall_hook_put();
	timeout_is_probing = false;
}

static DECLARE_DELAYED_WORK(timeout_stop, timeout_stop_probes);

static void timeout_match(struct tracepoint *point, void *unused)
{
	if (!strcmp(point->name, "signal_deliver"))
		timeout_point = point;
}

static bool timeout_start_probes(void)
{
	if (!timeout_point)
		for_each_kernel_tracepoint(timeout_match, NULL);
	if (!timeout_point || holon_syscall_hook_get())
		return false;
	if (!tracepoint_probe_register(timeout_point, timeout_on_signal, NULL))
		return true;
	holon_syscall_hook_put();
	return false;
}

void holon_timeout_resume(void)
{
	struct timeout_mark *mark = timeout_pending_mark();

	if (!mark)
		return;
	guard(mutex)(&timeout_mutex);
	timeout_is_probing = timeout_is_probing || timeout_start_probes();
	if (timeout_is_probing)
		mod_delayed_work(system_long_wq, &timeout_stop, TIMEOUT_MARK_LIFE);
	else
		mark->magic = 0;
}

void holon_timeout_fini(void)
{
	disable_delayed_work_sync(&timeout_stop);
	timeout_stop_probes(&timeout_stop.work);
}

static enum hrtimer_restart timeout_expire(struct hrtimer *timer)
{
	holon_task_interrupt(container_of(timer, struct timed_work, timer)->task);
	return HRTIMER_NORESTART;
}

struct timed_work *holon_timed_work_new(task_work_func_t func)
{
	struct timed_work *timed = kmalloc(sizeof(*timed), GFP_KERNEL);

	if (!timed || !try_module_get(THIS_MODULE)) {
		kfree(timed);
		return NULL;
	}
	timed->task = current;
	init_task_work(&timed->work, func);
	hrtimer_setup(&timed->timer, timeout_expire, CLOCK_MONOTONIC, HRTIMER_MODE_ABS);
	return timed;
}

void holon_timed_work_free(struct timed_work *timed)
{
	kfree(timed);
	module_put(THIS_MODULE);
}

/* Runs when the call has returned, before signal delivery and before a freeze. */
static void timeout_leave(struct callback_head *work)
{
	struct timed_work *call = container_of(work, struct timed_work, work);
	const ktime_t deadline = hrtimer_get_expires(&call->timer);
	struct pt_regs *regs = current_pt_regs();
	bool is_over;

	hrtimer_cancel(&call->timer);
	is_over = ktime_get() >= deadline;
	/* A proxy socket reports this if its request has not begun to wait. */
	if (regs->ax == -ERESTARTSYS)
		regs->ax = -EINTR;
	if (timeout_is_spurious_eintr(regs)) {
		if (is_over)
			regs->ax = timeout_result(regs);
		else
			holon_timeout_set(deadline);
		holon_timeout_resume();
	} else if (holon_transfer_may_be_short(regs) &&
		   (is_over || work->next || task_work_pending(current))) {
		/* It has made progress, and then the timer or a freeze has interrupted it. */
		holon_recvmmsg_interrupted(regs);
		if (!holon_timeout_is_renewed(regs))
			holon_timeout_note(deadline);
		holon_transfer_resume();
	}
	holon_timed_work_free(call);
}

/* Ends the call in progress before its own timeout. If this fails, the call waits for all of it. */
static void timeout_arm(ktime_t deadline)
{
	struct timed_work *call = holon_timed_work_new(timeout_leave);

	if (!call)
		return;
	if (holon_task_work_add(current, &call->work, TWA_RESUME))
		holon_timed_work_free(call);
	else
		hrtimer_start(&call->timer, deadline, HRTIMER_MODE_ABS);
}

void holon_timeout_enter(struct pt_regs *regs)
{
	struct timeout_mark *mark = timeout_mark();

	if (!mark)
		return;
	mark->magic = 0;
	if (regs->ip == mark->ip && regs->orig_ax == mark->number && regs->ax == -ENOSYS &&
	    timeout_kind_of(regs) >= TIMEOUT_HRTIMER)
		timeout_arm(mark->deadline);
}
