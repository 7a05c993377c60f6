/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Changing credentials. Included by kpi.h, which has the integer types. */
#ifndef HOLON_KPI_CREDS_H
#define HOLON_KPI_CREDS_H

struct cred;

/* The IDs are those of the initial user namespace. */
struct kpi_creds {
	u32 uid, euid, suid, fsuid, gid, egid, sgid, fsgid;
	u64 cap_inheritable, cap_permitted, cap_effective, cap_bset, cap_ambient;
	u32 securebits, no_new_privs, dumpable, groups_count;
	const u32 *groups;
};

/*
 * own: prepares credentials. Returns NULL and sets *err to -EINVAL for invalid IDs or capability
 * sets, and to -EPERM in another user namespace or for another real UID, because a module cannot
 * update the kernel's per-user process count.
 */
struct cred *kpi_creds_prepare(const struct kpi_creds *in, int *err);
/* own: commits and consumes new, and sets the two flags that struct cred does not hold. */
void kpi_creds_commit(struct cred *new, u32 dumpable, bool no_new_privs);
void kpi_creds_drop(struct cred *new);
/* own: replaces the subjective credentials, and returns the previous ones */
const struct cred *kpi_creds_override(const struct cred *creds);
/* own: grants or revokes only CAP_CHECKPOINT_RESTORE. Returns 1 if that was a change. */
int kpi_may_choose_pids(bool may);
u32 kpi_dumpable_set(u32 dumpable); /* own: returns the previous value */
bool kpi_current_is_root(void); /* by its effective UID */

#endif
