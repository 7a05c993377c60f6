/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* What syscall_guard.c offers to other shims. */
#ifndef HOLON_SYSCALL_GUARD_SHIM_H
#define HOLON_SYSCALL_GUARD_SHIM_H

#include <linux/dcache.h>

#include "kpi.h"

/* The probe is registered while anything has a reference. Only the first of these may sleep. */
int holon_syscall_hook_get(void);
void holon_syscall_hook_put(void);

/* In mm/shared_memory.c. Returns whether it has completed or failed the system call. */
bool holon_shm_syscall(struct pt_regs *regs, long number, s64 *result);

/* In fs/aliases.c. The buffer of a stat call whose caller has aliases, or NULL. */
void __user *holon_alias_buffer(struct pt_regs *regs, long number);
/* Has the aliases applied to that buffer when the call has succeeded. */
int holon_alias_result(void __user *buffer, long number);

#define SYSCALL_INSN_LEN 2

#endif
