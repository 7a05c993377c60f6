// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Controlling terminals and process groups. IDs are those of the given task's PID namespace. */
#include <linux/pid_namespace.h>
#include <linux/sched/signal.h>

#include "job_namespaces.h"
#include "../fd/remote.h"
#include "signal.h"

struct tty_struct *holon_controlling_tty(struct task_struct *task)
{
	spinlock_t *held = holon_signals_lock(task);
	struct tty_struct *tty;

	if (!held)
		return NULL;
	tty = tty_kref_get(task->signal->tty);
	spin_unlock_irq(held);
	return tty;
}

bool kpi_terminal_get(struct task_struct *task, struct kpi_terminal *out)
{
	struct tty_struct *tty = holon_controlling_tty(task);
	struct pid_namespace *ns;

	if (!tty)
		return false;
	scoped_guard(rcu) {
		guard(spinlock_irq)(&tty->ctrl.lock);
		ns = task_active_pid_ns(task);
		*out = (struct kpi_terminal){
			.device = new_encode_dev(tty_devnum(tty)),
			.session = ns ? pid_nr_ns(tty->ctrl.session, ns) : 0,
			.foreground = ns ? pid_nr_ns(tty->ctrl.pgrp, ns) : 0,
			.stops_writers = L_TOSTOP(tty),
		};
	}
	tty_kref_put(tty);
	return true;
}

bool kpi_terminal_is_file(struct task_struct *task, struct kpi_file *opened)
{
	struct file *file = (struct file *)opened;
	struct tty_struct *tty;
	bool is_same;

	/* An O_PATH file was never opened by the driver, and has no private data. */
	if (holon_file_kind(file) != KPI_FILE_TTY || (file->f_mode & FMODE_PATH) ||
	    tty_hung_up_p(file))
		return false;
	tty = holon_controlling_tty(task);
	is_same = tty && tty == holon_tty_of(file);
	tty_kref_put(tty);
	return is_same;
}

bool kpi_terminal_is_hung_up(struct kpi_file *file)
{
	return tty_hung_up_p((struct file *)file);
}

/* The caller holds the RCU read lock. */
static struct pid *terminal_find_group(struct task_struct *viewer, u32 group)
{
	struct pid_namespace *ns = task_active_pid_ns(viewer);

	return ns && group <= INT_MAX ? find_pid_ns(group, ns) : NULL;
}

int kpi_terminal_set_foreground(struct task_struct *task, u32 group)
{
	struct tty_struct *tty = holon_controlling_tty(task);
	int rc;

	if (!tty)
		return -ENOTTY;
	scoped_guard(rcu)
		rc = holon_tty_set_foreground(tty, terminal_find_group(task, group));
	tty_kref_put(tty);
	return rc;
}

int holon_tty_set_foreground(struct tty_struct *tty, struct pid *group)
{
	struct task_struct *member = pid_task(group, PIDTYPE_PGID);

	guard(spinlock_irq)(&tty->ctrl.lock);
	if (!tty->ctrl.session)
		return -ENOTTY;
	if (!group)
		return -ESRCH;
	if (!member || task_session(member) != tty->ctrl.session)
		return -EPERM;
	put_pid(xchg(&tty->ctrl.pgrp, get_pid(group)));
	return 0;
}

u32 kpi_task_session(struct task_struct *task)
{
	guard(rcu)();
	return task_session_nr_ns(task, task_active_pid_ns(task));
}

struct kpi_group_members kpi_group_members_of(struct task_struct *root, u32 id)
{
	struct kpi_group_members found = {};
	struct task_struct *task;
	struct pid *group;

	guard(rcu)();
	group = terminal_find_group(root, id);
	holon_for_each_in_group(group, task) {
		*(kpi_task_in_tree(task, root) ? &found.in_tree : &found.outside_tree) = true;
		found.in_session |= task_session(task) == task_session(root);
	}
	/* A leader that has left the group still occupies its ID. */
	task = pid_task(group, PIDTYPE_PID);
	found.outside_tree |= task && !kpi_task_in_tree(task, root);
	return found;
}

bool kpi_group_is_orphaned(struct task_struct *of)
{
	struct task_struct *task, *parent;
	struct pid *group;

	guard(rcu)();
	group = task_pgrp(of);
	holon_for_each_in_group(group, task) {
		parent = rcu_dereference(task->real_parent);
		if (atomic_read(&task->signal->live) && task_pgrp(parent) != group &&
		    task_session(parent) == task_session(task))
			return false;
	}
	return true;
}

u32 kpi_task_user(struct task_struct *task)
{
	return __kuid_val(task_uid(task));
}

void kpi_group_signal_as_terminal(struct task_struct *viewer, u32 id, u32 signo, u32 user)
{
	struct task_struct *task;
	bool has_others = false;
	struct pid *group;

	guard(rcu)();
	group = terminal_find_group(viewer, id);
	holon_for_each_in_group(group, task) {
		has_others |= user && !kpi_task_is_owned_by(task, user);
	}
	/* Only kill_pgrp() also reaches a child that is being forked. */
	if (!has_others)
		kill_pgrp(group, signo, 1);
	holon_for_each_in_group(group, task) {
		if (has_others && kpi_task_is_owned_by(task, user))
			kill_pid(task_tgid(task), signo, 1);
	}
	/* The caller returns ERESTARTSYS, even if another of its threads takes the signal. */
	if (same_thread_group(viewer, current))
		set_thread_flag(TIF_SIGPENDING);
}

bool kpi_signal_is_ignored(u32 signo)
{
	return signo - 1 >= _NSIG || sigismember(&current->blocked, signo) ||
	       READ_ONCE(current->sighand->action[signo - 1].sa.sa_handler) == SIG_IGN;
}
