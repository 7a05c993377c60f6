// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Reports the exits and stops of watched processes, and notes signals to their groups. */
#include <linux/fs_struct.h>
#include <linux/hashtable.h>
#include <linux/pid.h>
#include <linux/sched/cputime.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>
#include <linux/tracepoint.h>
#include <linux/wait.h>
#include <trace/events/signal.h>

#include "job_namespaces.h"
#include "landlock.h"
#include "signal.h"
#include "task_work.h"
#include "../fs/internal.h"

#define THREADS_END_MAX (600 * HZ)

struct kpi_exit_watch {
	struct hlist_node node;
	struct list_head ended, stopped;
	struct pid *tgid;
	u64 group_signals;
	u32 group_senders[_NSIG];
	struct kpi_exit report;
};

struct late_exit {
	struct callback_head work;
	struct super_block *root; /* pinned */
};

static DEFINE_HASHTABLE(watches, 8);
static LIST_HEAD(ended);
static LIST_HEAD(stopped_watches);
static DEFINE_SPINLOCK(lock);
static atomic_t count = ATOMIC_INIT(0);
static wait_queue_head_t *wake;
static struct tracepoint *exit_point, *signal_point;

static struct kpi_exit_watch *find(struct pid *tgid)
{
	struct kpi_exit_watch *w;

	hash_for_each_possible(watches, w, node, (unsigned long)tgid)
		if (w->tgid == tgid)
			return w;
	return NULL;
}

bool holon_exit_is_watched(struct task_struct *task)
{
	guard(spinlock_irqsave)(&lock);
	return find(task_tgid(task));
}

static void fill_exit(struct kpi_exit *r, struct task_struct *p)
{
	struct signal_struct *sig = p->signal;

	kpi_total_usage_get(p, &r->usage);
	r->status = (sig->flags & SIGNAL_GROUP_EXIT) ? sig->group_exit_code : p->exit_code;
}

static void report_exit(struct task_struct *p)
{
	struct kpi_exit_watch *w;
	unsigned long flags;

	spin_lock_irqsave(&lock, flags);
	w = find(task_tgid(p));
	if (w && list_empty(&w->ended)) {
		fill_exit(&w->report, p);
		w->report.with_group = !!(w->group_signals & sigmask(SIGKILL));
		w->report.killer = w->group_senders[SIGKILL - 1];
		list_add_tail(&w->ended, &ended);
	} else {
		w = NULL;
	}
	spin_unlock_irqrestore(&lock, flags);
	if (w)
		wake_up_all(wake);
}

static bool has_other_threads(void)
{
	struct task_struct *thread;

	guard(rcu)();
	for_each_thread(current, thread)
		if (thread != current && !READ_ONCE(thread->exit_state))
			return true;
	return false;
}

static void report_exit_late(struct callback_head *work)
{
	struct late_exit *late = container_of(work, struct late_exit, work);
	unsigned long end = jiffies + THREADS_END_MAX;

	/* Any thread may close the files, and only a parent is notified of their exits. */
	while (has_other_threads() && time_before(jiffies, end))
		schedule_timeout_idle(1);
	holonfs_await_closes(late->root);
	report_exit(current);
	kpi_fs_unpin(late->root);
	kfree(late);
	module_put(THIS_MODULE);
}

/*
 * When the exit of a process on holonfs is reported, the home must already have closed its files,
 * released its locks and received its dirty pages. Task work that is added now runs after that.
 */
static bool defer_exit_report(struct task_struct *p)
{
	struct super_block *root = NULL;
	struct late_exit *late;

	scoped_guard(rcu) {
		if (p->fs)
			root = READ_ONCE(p->fs->root.dentry)->d_sb;
		if (!root || !is_holonfs(root) || !kpi_fs_pin(root))
			return false;
	}
	__module_get(THIS_MODULE); /* safe, because the mount pins the module */
	late = kmalloc(sizeof(*late), GFP_ATOMIC | __GFP_NOWARN);
	if (late) {
		late->root = root;
		init_task_work(&late->work, report_exit_late);
		if (!holon_task_work_add(p, &late->work, TWA_NONE))
			return true;
	}
	kfree(late);
	kpi_fs_unpin(root);
	module_put(THIS_MODULE);
	return false;
}

/* Runs at every exit on the machine, so it must be cheap when nothing is watched. */
static void on_exit(void *data, struct task_struct *p, bool group_dead)
{
	if (!group_dead)
		return;
	holon_sandbox_forget();
	if (atomic_read(&count) && !defer_exit_report(p))
		report_exit(p);
}

void kpi_group_signal_note(struct task_struct *task, u32 signo, u32 sender)
{
	struct kpi_exit_watch *w;

	guard(spinlock_irqsave)(&lock);
	w = find(task_tgid(task));
	if (!w || signo - 1 >= _NSIG)
		return;
	w->group_signals |= sigmask(signo);
	w->group_senders[signo - 1] = sender;
}

s64 kpi_group_signal_sender(struct task_struct *task, u32 signo)
{
	struct kpi_exit_watch *w;

	guard(spinlock_irqsave)(&lock);
	w = find(task_tgid(task));
	if (!w || signo - 1 >= _NSIG || !(w->group_signals & sigmask(signo)))
		return -1;
	return w->group_senders[signo - 1];
}

void kpi_group_signals_forget(struct task_struct *task, u64 signals)
{
	struct kpi_exit_watch *w;

	guard(spinlock_irqsave)(&lock);
	w = find(task_tgid(task));
	if (w)
		w->group_signals &= ~signals;
}

/*
 * A siginfo does not record whether it was sent to a group, so this is inferred from the sender: a
 * terminal, or kill() with a group as its argument.
 */
static bool is_to_group(int signo, const struct kernel_siginfo *info)
{
	const u64 of_terminal = sigmask(SIGHUP) | sigmask(SIGINT) | sigmask(SIGQUIT) |
				sigmask(SIGCONT) | sigmask(SIGTSTP) | sigmask(SIGWINCH) |
				sigmask(SIGTTIN) | sigmask(SIGTTOU);
	const struct pt_regs *regs = task_pt_regs(current);

	if (in_task() && regs->orig_ax == __NR_kill && (int)regs->si == signo)
		return (int)regs->di <= 0 && (int)regs->di != -1;
	return info == SEND_SIG_PRIV && (sigmask(signo) & of_terminal);
}

/* The user whose permissions count for the signal; 0 if it may reach every process. */
static u32 group_sender(struct task_struct *task, int signo, const struct kernel_siginfo *info)
{
	bool may_all = info == SEND_SIG_PRIV ||
		       (signo == SIGCONT && task_session(current) == task_session(task)) ||
		       (current_user_ns() == &init_user_ns && cap_raised(current_cap(), CAP_KILL));

	return may_all ? 0 : from_kuid(&init_user_ns, current_uid());
}

/* SIGSTOP cannot be blocked, so a surrogate that runs the restore helper cannot forward it. */
static void report_stop(struct task_struct *task, bool is_stopped)
{
	struct kpi_exit_watch *w;

	scoped_guard(spinlock_irqsave, &lock) {
		w = find(task_tgid(task));
		if (w && is_stopped)
			list_move_tail(&w->stopped, &stopped_watches);
		else if (w)
			list_del_init(&w->stopped);
	}
	if (w && is_stopped)
		wake_up_all(wake);
}

static void on_signal(void *data, int signo, struct kernel_siginfo *info, struct task_struct *task,
		      int shared, int result)
{
	if (!shared && result == TRACE_SIGNAL_DELIVERED)
		holon_signal_queued(task, signo);
	if (!atomic_read(&count))
		return;
	/* SIGCONT and the stop signals remove each other from the queue. */
	if (signo == SIGCONT)
		kpi_group_signals_forget(task, SIG_KERNEL_STOP_MASK);
	else if (sig_kernel_stop(signo))
		kpi_group_signals_forget(task, sigmask(SIGCONT));
	if (is_to_group(signo, info))
		kpi_group_signal_note(task, signo, group_sender(task, signo, info));
	if (signo == SIGSTOP || signo == SIGCONT)
		report_stop(task, signo == SIGSTOP);
}

static void match(struct tracepoint *tp, void *unused)
{
	if (!strcmp(tp->name, "sched_process_exit"))
		exit_point = tp;
	if (!strcmp(tp->name, "signal_generate"))
		signal_point = tp;
}

int kpi_exit_init(struct kpi_waitq *q)
{
	int rc;

	wake = (wait_queue_head_t *)q;
	for_each_kernel_tracepoint(match, NULL);
	if (!exit_point || !signal_point)
		return -ENOENT;
	rc = tracepoint_probe_register(exit_point, on_exit, NULL);
	if (rc)
		return rc;
	rc = tracepoint_probe_register(signal_point, on_signal, NULL);
	if (rc) {
		tracepoint_probe_unregister(exit_point, on_exit, NULL);
		tracepoint_synchronize_unregister();
		return rc;
	}
	holon_sandbox_init();
	holon_reserved_init();
	return 0;
}

void kpi_exit_fini(void)
{
	holon_reserved_fini();
	tracepoint_probe_unregister(signal_point, on_signal, NULL);
	tracepoint_probe_unregister(exit_point, on_exit, NULL);
	tracepoint_synchronize_unregister();
	holon_sandbox_fini();
}

struct kpi_exit_watch *kpi_exit_watch_add(struct task_struct *task, u64 id)
{
	struct kpi_exit_watch *w = kzalloc(sizeof(*w), GFP_KERNEL);
	unsigned long flags;
	bool gone;

	if (!w)
		return NULL;
	INIT_LIST_HEAD(&w->ended);
	INIT_LIST_HEAD(&w->stopped);
	w->report.id = id;
	w->tgid = get_pid(task_tgid(task));
	atomic_inc(&count);
	spin_lock_irqsave(&lock, flags);
	hash_add(watches, &w->node, (unsigned long)w->tgid);
	spin_unlock_irqrestore(&lock, flags);
	smp_mb();
	rcu_read_lock();
	gone = !pid_task(w->tgid, PIDTYPE_TGID) || (READ_ONCE(task->flags) & PF_EXITING);
	rcu_read_unlock();
	if (gone) {
		kpi_exit_watch_del(w);
		return NULL;
	}
	return w;
}

void kpi_exit_watch_del(struct kpi_exit_watch *w)
{
	unsigned long flags;

	spin_lock_irqsave(&lock, flags);
	hash_del(&w->node);
	list_del_init(&w->ended);
	list_del_init(&w->stopped);
	spin_unlock_irqrestore(&lock, flags);
	atomic_dec(&count);
	put_pid(w->tgid);
	kfree(w);
}

bool kpi_exit_any(void)
{
	return !list_empty_careful(&ended) || !list_empty_careful(&stopped_watches);
}

bool kpi_stop_next(u64 *id)
{
	struct kpi_exit_watch *w;

	guard(spinlock_irqsave)(&lock);
	w = list_first_entry_or_null(&stopped_watches, struct kpi_exit_watch, stopped);
	if (!w)
		return false;
	*id = w->report.id;
	list_del_init(&w->stopped);
	return true;
}

bool kpi_exit_next(struct kpi_exit *out)
{
	struct kpi_exit_watch *w;
	unsigned long flags;

	spin_lock_irqsave(&lock, flags);
	w = list_first_entry_or_null(&ended, struct kpi_exit_watch, ended);
	if (w) {
		*out = w->report;
		/* Out of the hash too: one report per watch, which lives until deleted. */
		list_del_init(&w->ended);
		hash_del(&w->node);
	}
	spin_unlock_irqrestore(&lock, flags);
	return w;
}
