/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* What uncached.c and futex_agent.c offer to other shims. */
#ifndef HOLON_UNCACHED_SHIM_H
#define HOLON_UNCACHED_SHIM_H

#include <linux/binfmts.h>
#include <linux/mm.h>

#include "kpi.h"

extern const struct vm_operations_struct holon_uncached_ops;

/* Leaves a fault to task work, which emulates a user access, or repeats a failed call at home. */
vm_fault_t holon_uncached_defer(struct vm_fault *vmf, bool is_user);

/* Whether the caller was started as a futex agent. The second function then replaces its exec. */
bool holon_is_futex_agent(void);
int holon_futex_agent_load(struct linux_binprm *bprm);

#endif
