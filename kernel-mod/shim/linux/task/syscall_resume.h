/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Hides a freeze from the system calls that the kernel does not restart by itself. */
#ifndef HOLON_SYSCALL_RESUME_SHIM_H
#define HOLON_SYSCALL_RESUME_SHIM_H

#include <linux/ktime.h>
#include <linux/ptrace.h>

#include "kpi.h"

/* --- syscall_timeout.c. Deadlines are by the node's monotonic clock, and 0 stands for none. --- */

/* When the call in which a task sleeps will time out. The caller holds the task's pi_lock. */
ktime_t holon_timeout_of_sleeper(struct task_struct *task);
/* Reports the deadline of an interrupted call on a proxy socket, whose timer is on another node. */
void holon_timeout_note(ktime_t deadline);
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

/* --- syscall_transfer.c --- */

/* Has the caller finish a blocking transfer that was cut short, before it returns to user mode. */
void holon_transfer_resume(void);

#endif
