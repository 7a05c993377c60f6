/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* What task_work.c offers to other shims. */
#ifndef HOLON_TASK_WORK_SHIM_H
#define HOLON_TASK_WORK_SHIM_H

#include <linux/task_work.h>

/* Must succeed before any work is added. It needs no cleanup. */
int holon_task_work_init(void);
bool holon_task_work_is_emulated(void);

/*
 * Use this instead of task_work_add(), which mainline does not export. The mode is TWA_NONE,
 * TWA_RESUME or TWA_SIGNAL. Returns -ESRCH if the task has exited. Usable in any context but NMI.
 */
int holon_task_work_add(struct task_struct *task, struct callback_head *work,
			enum task_work_notify_mode mode);
/* Whether any pending work of the caller matches. The function runs under a raw spinlock. */
bool holon_task_work_has(bool (*matches)(const struct callback_head *, void *), void *arg);
/* Whether the caller has pending work that runs this function. */
bool holon_task_work_is_queued(task_work_func_t run);
/* The notification of TWA_SIGNAL: ends an interruptible wait, as a signal would. */
void holon_task_interrupt(struct task_struct *task);

#endif
