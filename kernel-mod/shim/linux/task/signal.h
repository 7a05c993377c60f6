/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The interface of signal.c for other shims. */
#ifndef HOLON_SIGNAL_SHIM_H
#define HOLON_SIGNAL_SHIM_H

#include <linux/spinlock.h>

#include "kpi.h"

/* Takes a task's siglock, with interrupts off; NULL if it is gone. */
spinlock_t *holon_signals_lock(struct task_struct *task);
/* For the signal_generate probe, which runs under that lock: the thread has a new queue entry. */
void holon_signal_queued(struct task_struct *thread, int signo);

bool holon_exit_is_watched(struct task_struct *task); /* in exits.c */

#endif
