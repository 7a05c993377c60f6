/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* User memory for a kernel thread, which needs it for kernel functions that accept no other. */
#ifndef HOLON_SCRATCH_SHIM_H
#define HOLON_SCRATCH_SHIM_H

#include <linux/sched.h>

#include "kpi.h"

struct holon_scratch {
	struct mm_struct *mm;
	u8 __user *at;
	size_t len;
};

/* Maps `len` bytes in the address space of a job's init, which the caller uses until the end. */
int holon_scratch_begin(struct holon_scratch *scratch, struct task_struct *init, size_t len);
void holon_scratch_end(struct holon_scratch *scratch);

#endif
