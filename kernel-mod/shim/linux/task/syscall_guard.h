/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* What the system call probe offers to other shims, and what it calls. */
#ifndef HOLON_SYSCALL_GUARD_SHIM_H
#define HOLON_SYSCALL_GUARD_SHIM_H

#include <linux/dcache.h>
#include <linux/ptrace.h>

#include "kpi.h"

struct file;
struct pid_namespace;

/* In syscall_hook.c. */
typedef void (*holon_syscall_probe)(void *data, struct pt_regs *regs, long number);
int holon_syscall_hook_init(holon_syscall_probe probe);
void holon_syscall_hook_fini(void);
/*
 * The probe is registered while anything has a reference. Its holder must also end the exemption of
 * the tasks concerned. Only the first of these may sleep.
 */
int holon_syscall_hook_get(void);
void holon_syscall_hook_put(void);
bool holon_caller_is_helper(void); /* the job's init, a fork of it or a restore helper */
void holon_syscall_read(struct pt_regs *regs, struct kpi_syscall *call); /* the caller's own */

/* In syscall_exempt.c. Only the last of these sleeps. */
void holon_exempt_set_guard(bool has_guard); /* called while the probe is registered */
void holon_exempt_try(void); /* spares the caller the probe, unless it may need it */
void holon_exempt_revoke(struct pid_namespace *ns); /* whose job has just come to need it */
/* The same for a reason that is never withdrawn, and which this sets. */
void holon_exempt_revoke_once(struct pid_namespace *ns, bool *reason);
void holon_exempt_probe_next_call(void); /* the caller's */
void holon_exempt_suspend(void); /* any task may need the probe */
void holon_exempt_hold(void); /* the same until the matching call of the next */
void holon_exempt_release(void);
void holon_exempt_note_proxy(void); /* the caller is about to get a proxy socket */
void holon_exempt_note_file(struct file *file); /* the same if this is one */
void holon_exempt_fini(void);

void holon_missed_fini(void); /* in syscall_missed.c */

/* In mm/shared_memory.c. Returns whether it has completed or failed the system call. */
bool holon_shm_syscall(struct pt_regs *regs, long number, s64 *result);

/* In fs/aliases.c. The buffer of a stat call whose caller has aliases, or NULL. */
void __user *holon_alias_buffer(struct pt_regs *regs, long number);
/* Has the aliases applied to that buffer when the call has succeeded. */
int holon_alias_result(void __user *buffer, long number);

#define SYSCALL_INSN_LEN 2

/* Has a call made again. Later task work and images see by orig_ax that ax is not a result. */
static inline void holon_syscall_rewind(struct pt_regs *regs, long number)
{
	regs->ax = number;
	regs->orig_ax = -1;
	regs->ip -= SYSCALL_INSN_LEN;
}

#endif
