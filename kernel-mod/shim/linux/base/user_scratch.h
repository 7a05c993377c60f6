/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Temporary user memory, so that a kernel thread can call functions that take __user pointers. */
#ifndef HOLON_SCRATCH_SHIM_H
#define HOLON_SCRATCH_SHIM_H

#include <linux/sched.h>

#include "kpi.h"

struct holon_scratch {
	struct mm_struct *mm;
	u8 __user *at;
	size_t len;
};

/* Maps `len` bytes in a job init's address space, and uses that mm until holon_scratch_end(). */
int holon_scratch_begin(struct holon_scratch *scratch, struct task_struct *init, size_t len);
void holon_scratch_end(struct holon_scratch *scratch);

#endif
