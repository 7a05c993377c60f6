/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
#ifndef HOLON_VFORK_H
#define HOLON_VFORK_H

#include <linux/sched.h>

/* The ID of the thread of its parent that waits for this child of a vfork, or 0. */
u32 holon_vfork_waiter(struct task_struct *child, struct pid_namespace *ns);

#endif
