/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * Job control: group stops, process groups and controlling terminals. Included by kpi.h. The
 * functions are described in kapi/src/task/group_stop.rs and kapi/src/task/terminal.rs.
 */
#ifndef HOLON_KPI_JOB_CONTROL_H
#define HOLON_KPI_JOB_CONTROL_H

/* --- task/group_stop.c --- */

enum kpi_stop_phase {
	KPI_STOP_NONE,
	KPI_STOP_BEGUN, /* the parent has yet to be notified */
	KPI_STOP_NOTIFIED, /* wait(2) has yet to report it */
	KPI_STOP_REPORTED,
	KPI_STOP_CONTINUED, /* it is over, and the parent has yet to be notified of that */
};

struct kpi_group_stop {
	enum kpi_stop_phase phase;
	u8 signo;
};

struct kpi_group_stop kpi_group_stop_get(struct task_struct *task);
void kpi_group_stop_set(struct kpi_group_stop stop); /* own */
struct kpi_group_stop kpi_group_stop_take(void); /* own */
bool kpi_group_stop_rejoin(void); /* own */
void kpi_group_stop_suspend(struct task_struct *task);
int kpi_group_stop_run_work(struct task_struct *task);

/* --- task/terminal.c --- */

struct kpi_terminal {
	u32 device, session, foreground;
	bool stops_writers; /* TOSTOP */
};

/* The members of a process group, as seen from the root of a tree. */
struct kpi_group_members {
	bool in_tree, outside_tree, in_session;
};

bool kpi_terminal_get(struct task_struct *task, struct kpi_terminal *out);
bool kpi_terminal_is_file(struct task_struct *task, struct kpi_file *file);
bool kpi_terminal_is_hung_up(struct kpi_file *file);
int kpi_terminal_set_foreground(struct task_struct *task, u32 group);
u32 kpi_task_session(struct task_struct *task);
struct kpi_group_members kpi_group_members_of(struct task_struct *root, u32 group);
bool kpi_group_is_orphaned(struct task_struct *task);
void kpi_group_signal_as_terminal(struct task_struct *viewer, u32 group, u32 signo, u32 user);
u32 kpi_task_user(struct task_struct *task);
bool kpi_signal_is_ignored(u32 signo);
bool kpi_ioctl_changes_terminal(u32 cmd); /* in fd/serve_tty.c */
void kpi_terminal_await_closes(void); /* in fd/serve_poll.c */

#endif
