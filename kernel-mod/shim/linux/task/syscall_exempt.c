// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Keeps tasks that do not need the guard on the fast entry path while its probe is registered.
 *
 * The kernel sets SYSCALL_TRACEPOINT on every task for the first probe. A task that does not need
 * the guard clears its flag at its next call. All tracers share that flag, and the kernel neither
 * sets it again for a second one nor announces it. Kprobes therefore watch for that, and for a
 * proxy socket that is passed to another process, and end the exemptions before it takes effect.
 *
 * Whoever gives a job a reason for the probe publishes that, and then sets the flags of its tasks
 * under exempt_lock. A task looks for reasons under the same lock before it clears its flag, and so
 * does a parent once its child is on the task list. Each task therefore sees the reason or is seen.
 */
#include <linux/fdtable.h>
#include <linux/file.h>
#include <linux/kprobes.h>
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>
#include <linux/tracepoint.h>
#include <linux/workqueue.h>
#include <net/scm.h>

#include "job_aliases.h"
#include "job_namespaces.h"
#include "../net/socket.h"
#include "syscall_guard.h"

/* A suspension lasts at least this long, so that its cause has become visible by its end. */
#define EXEMPT_PERIOD (5 * HZ)
/* The move that has started the guard should be over before the kprobes take CPU time. */
#define EXEMPT_DELAY (15 * HZ)

/* Protects the next four, and every change of a task's flag. */
static DEFINE_RAW_SPINLOCK(exempt_lock);
static bool exempt_has_guard, exempt_is_allowed, exempt_was_suspended;
static unsigned long exempt_generation;

static atomic_t exempt_holds = ATOMIC_INIT(0);

/* Only the work item changes these. */
static struct tracepoint *exempt_enter_point, *exempt_exit_point, *exempt_fork_point;
static bool exempt_is_watching;

/* A job's nested PID namespaces count as part of it. */
static bool exempt_job_needs_probe(struct task_struct *task)
{
	const struct pid_namespace *ns;

	guard(rcu)();
	for (ns = task_active_pid_ns(task); ns && ns->level; ns = ns->parent)
		if (holon_job_needs_probe(ns) || holon_aliases_of(ns))
			return true;
	return false;
}

static void exempt_revoke_locked(struct pid_namespace *ns)
{
	struct task_struct *process, *thread;

	guard(rcu)();
	if (exempt_is_allowed)
		for_each_process_thread(process, thread)
			if (task_pid_nr_ns(thread, ns))
				set_task_syscall_work(thread, SYSCALL_TRACEPOINT);
}

void holon_exempt_revoke(struct pid_namespace *ns)
{
	guard(raw_spinlock)(&exempt_lock);
	exempt_revoke_locked(ns);
}

void holon_exempt_revoke_once(struct pid_namespace *ns, bool *reason)
{
	guard(raw_spinlock)(&exempt_lock);
	if (*reason)
		return;
	WRITE_ONCE(*reason, true);
	exempt_revoke_locked(ns);
}

void holon_exempt_probe_next_call(void)
{
	guard(raw_spinlock)(&exempt_lock);
	if (exempt_is_allowed)
		set_syscall_work(SYSCALL_TRACEPOINT);
}

void holon_exempt_suspend(void)
{
	struct task_struct *process, *thread;

	guard(rcu)();
	guard(raw_spinlock)(&exempt_lock);
	exempt_was_suspended = true;
	if (!exempt_is_allowed)
		return;
	WRITE_ONCE(exempt_is_allowed, false);
	WRITE_ONCE(exempt_generation, exempt_generation + 1);
	for_each_process_thread(process, thread)
		set_task_syscall_work(thread, SYSCALL_TRACEPOINT);
}

void holon_exempt_hold(void)
{
	atomic_inc(&exempt_holds);
	holon_exempt_suspend();
}

void holon_exempt_release(void)
{
	atomic_dec(&exempt_holds);
}

void holon_exempt_note_proxy(void)
{
	if (!(current->flags & PF_KTHREAD) && !holon_job_note_proxy())
		holon_exempt_suspend();
}

void holon_exempt_note_file(struct file *file)
{
	if (holon_proxy_socket_ctx(file))
		holon_exempt_note_proxy();
}

static int exempt_is_proxy(const void *unused, struct file *file, unsigned int fd)
{
	return !!holon_proxy_socket_ctx(file);
}

void holon_exempt_try(void)
{
	const unsigned long generation = smp_load_acquire(&exempt_generation);

	if (!smp_load_acquire(&exempt_is_allowed) || exempt_job_needs_probe(current))
		return;
	/* Unless the proxy is noted, each of the task's calls would repeat this search. */
	if (iterate_fd(current->files, 0, exempt_is_proxy, NULL)) {
		holon_exempt_note_proxy();
		return;
	}
	guard(raw_spinlock)(&exempt_lock);
	if (exempt_is_allowed && generation == exempt_generation &&
	    !exempt_job_needs_probe(current))
		clear_syscall_work(SYSCALL_TRACEPOINT);
}

/* A child gets its parent's flag, although it may be in another job, or have missed a change. */
static void exempt_on_fork(void *unused, struct task_struct *child, u64 clone_flags)
{
	guard(raw_spinlock)(&exempt_lock);
	if (exempt_has_guard && (!exempt_is_allowed || exempt_job_needs_probe(child)))
		set_task_syscall_work(child, SYSCALL_TRACEPOINT);
}

static int exempt_on_register(struct kprobe *probe, struct pt_regs *regs)
{
	const struct tracepoint *point = (void *)regs_get_kernel_argument(regs, 0);

	if (point == exempt_enter_point || point == exempt_exit_point)
		holon_exempt_suspend();
	return 0;
}

static int exempt_on_receive(struct kprobe *probe, struct pt_regs *regs)
{
	holon_exempt_note_file((struct file *)regs_get_kernel_argument(regs, 0));
	return 0;
}

/* A seccomp supervisor has chosen the descriptor. This runs in the task that gets it. */
static int exempt_on_replace(struct kprobe *probe, struct pt_regs *regs)
{
	holon_exempt_note_file((struct file *)regs_get_kernel_argument(regs, 1));
	return 0;
}

static int exempt_on_rights(struct kprobe *probe, struct pt_regs *regs)
{
	const struct scm_cookie *scm = (void *)regs_get_kernel_argument(regs, 1);

	for (int i = 0; i < scm->fp->count; i++)
		holon_exempt_note_file(scm->fp->fp[i]);
	return 0;
}

static struct exempt_watch {
	void *function;
	kprobe_pre_handler_t handler;
	const char *name; /* instead of a function that is not exported */
	struct kprobe probe;
} exempt_watches[] = {
	{ tracepoint_probe_register, exempt_on_register },
	{ tracepoint_probe_register_prio, exempt_on_register },
	{ tracepoint_probe_register_prio_may_exist, exempt_on_register },
	{ receive_fd, exempt_on_receive },
	{ NULL, exempt_on_replace, "receive_fd_replace" },
	{ scm_detach_fds, exempt_on_rights },
};

/* The handlers depend on these types. Link-time optimization may inline the functions. */
#define EXEMPT_CAN_WATCH                                                              \
	(__same_type(receive_fd, int(struct file *, int __user *, unsigned int)) &&   \
	 __same_type(receive_fd_replace, int(int, struct file *, unsigned int)) &&    \
	 (__same_type(scm_detach_fds, void(struct msghdr *, struct scm_cookie *)) ||  \
	  __same_type(scm_detach_fds, void(struct msghdr *, struct scm_cookie *, bool))) && \
	 !IS_ENABLED(CONFIG_LTO))

static void exempt_match(struct tracepoint *point, void *unused)
{
	if (!strcmp(point->name, "sys_enter"))
		exempt_enter_point = point;
	if (!strcmp(point->name, "sys_exit"))
		exempt_exit_point = point;
	if (!strcmp(point->name, "task_newtask"))
		exempt_fork_point = point;
}

static bool exempt_start_watching(void)
{
	struct kprobe *probes[ARRAY_SIZE(exempt_watches)];

	for_each_kernel_tracepoint(exempt_match, NULL);
	if (!EXEMPT_CAN_WATCH || !exempt_exit_point || !exempt_fork_point)
		return false;
	for (int i = 0; i < ARRAY_SIZE(probes); i++) {
		probes[i] = memset(&exempt_watches[i].probe, 0, sizeof(*probes[i]));
		probes[i]->addr = exempt_watches[i].function;
		probes[i]->symbol_name = exempt_watches[i].name;
		probes[i]->pre_handler = exempt_watches[i].handler;
	}
	if (register_kprobes(probes, ARRAY_SIZE(probes)))
		return false;
	if (!tracepoint_probe_register(exempt_fork_point, exempt_on_fork, NULL))
		return true;
	unregister_kprobes(probes, ARRAY_SIZE(probes));
	return false;
}

static void exempt_stop_watching(void)
{
	struct kprobe *probes[ARRAY_SIZE(exempt_watches)];

	if (!exempt_is_watching)
		return;
	for (int i = 0; i < ARRAY_SIZE(probes); i++)
		probes[i] = &exempt_watches[i].probe;
	unregister_kprobes(probes, ARRAY_SIZE(probes));
	tracepoint_probe_unregister(exempt_fork_point, exempt_on_fork, NULL);
	exempt_is_watching = false;
}

static bool exempt_has_other_tracer(void)
{
	const struct tracepoint_func *probes;

	guard(rcu_tasks_trace)();
	probes = rcu_dereference_raw(exempt_enter_point->funcs);
	return (probes && probes[1].func) || rcu_access_pointer(exempt_exit_point->funcs);
}

/* Patching kernel text is slow, so it is done here and not in the move that starts the guard. */
static void exempt_update(struct work_struct *work)
{
	if (!READ_ONCE(exempt_has_guard)) {
		exempt_stop_watching();
		return;
	}
	if (!exempt_is_watching) {
		exempt_is_watching = exempt_start_watching();
		if (!exempt_is_watching)
			return;
		holon_exempt_suspend();
	}
	if (exempt_has_other_tracer() || atomic_read(&exempt_holds))
		holon_exempt_suspend();
	scoped_guard(raw_spinlock, &exempt_lock) {
		if (exempt_has_guard && !exempt_was_suspended)
			WRITE_ONCE(exempt_is_allowed, true);
		exempt_was_suspended = false;
	}
	queue_delayed_work(system_long_wq, to_delayed_work(work), EXEMPT_PERIOD);
}

static DECLARE_DELAYED_WORK(exempt_work, exempt_update);

void holon_exempt_set_guard(bool has_guard)
{
	scoped_guard(raw_spinlock, &exempt_lock)
		WRITE_ONCE(exempt_has_guard, has_guard);
	holon_exempt_suspend();
	queue_delayed_work(system_long_wq, &exempt_work, EXEMPT_DELAY);
}

void holon_exempt_fini(void)
{
	disable_delayed_work_sync(&exempt_work);
	holon_exempt_set_guard(false);
	exempt_stop_watching();
}

bool kpi_syscall_probes_caller(void)
{
	return kpi_syscall_is_probing() && test_syscall_work(SYSCALL_TRACEPOINT);
}
