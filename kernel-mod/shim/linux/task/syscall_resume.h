/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Hides a freeze from the system calls that the kernel does not restart by itself. */
#ifndef HOLON_SYSCALL_RESUME_SHIM_H
#define HOLON_SYSCALL_RESUME_SHIM_H

#include <linux/hrtimer.h>
#include <linux/ptrace.h>
#include <linux/task_work.h>

#include "kpi.h"

struct socket;

/* --- syscall_timeout.c. Deadlines are by the node's monotonic clock, and 0 stands for none. --- */

/* When the call in which a task sleeps will time out. The caller holds the task's pi_lock. */
ktime_t holon_timeout_of_sleeper(struct task_struct *task);
/*
 * Keeps the deadline of the call that the caller is returning from: one on a proxy socket, whose
 * timer is on another node, or a transfer that has yet to be finished.
 */
void holon_timeout_note(ktime_t deadline);
ktime_t holon_timeout_noted(void);
/* Whether the kernel starts the timeout of this transfer again whenever it makes progress. */
bool holon_timeout_is_renewed(const struct pt_regs *regs);
/* Has a call that only the module has interrupted made again, for the rest of its time. */
void holon_timeout_interrupted(ktime_t deadline);
/* The deadline of the call that the caller is about to make again. */
ktime_t holon_timeout_get(void);
void holon_timeout_set(ktime_t deadline);
/* Must follow either way of setting a deadline, before the caller returns to user mode. */
void holon_timeout_resume(void);
/* For the system call probe, unless it has rewound the call. */
void holon_timeout_enter(struct pt_regs *regs);
void holon_timeout_fini(void);

/* Task work of the caller, with a timer that interrupts the caller's wait. It pins the module. */
struct timed_work {
	struct callback_head work;
	struct hrtimer timer;
	struct task_struct *task;
};

struct timed_work *holon_timed_work_new(task_work_func_t func);
void holon_timed_work_free(struct timed_work *timed);

/* --- syscall_rewound.c --- */

/* Has a signal handler end the call that the caller is about to make again, as if it still ran. */
void holon_rewound_mark(void);
int holon_rewound_init(void);
void holon_rewound_fini(void); /* the caller waits for running probes */

/* --- syscall_transfer.c --- */

/* Whether the registers could be those of a blocking transfer that was cut short. */
bool holon_transfer_may_be_short(const struct pt_regs *regs);
/* Has the caller finish a blocking transfer that was cut short, before it returns to user mode. */
void holon_transfer_resume(void);

/* --- syscall_recvmmsg.c --- */

/* Removes the error that an interruption of recvmmsg(2) has left in a socket. */
void holon_recvmmsg_clear_error(struct socket *socket);
/* The same for the call that the caller is returning from, if that is one. */
void holon_recvmmsg_interrupted(const struct pt_regs *regs);
/* Tries to add a message to the result of that call. Returns false if its own timeout is over. */
bool holon_recvmmsg_continue(struct socket *socket, struct pt_regs *regs, unsigned int flags);

#endif
