/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * Stubs and file identities of a job that runs on copies of its files. Included by kpi.h. The
 * functions are described in kapi/src/fs/traps.rs and kapi/src/fs/aliases.rs.
 */
#ifndef HOLON_KPI_CONTINUITY_H
#define HOLON_KPI_CONTINUITY_H

/* --- fs/traps.c --- */

/* See TRAP_* in uapi/src/continuity.rs. */
enum kpi_trap_kind {
	KPI_TRAP_STUB,
	KPI_TRAP_ABOVE_STUB,
	KPI_TRAP_WRITABLE,
	KPI_TRAP_UNLISTED,
	KPI_TRAP_ABSENT,
};

#define KPI_TRAP_PATH_LEN 256

struct kpi_traps;

struct kpi_traps *kpi_traps_new(struct pid_namespace *ns);
int kpi_traps_add(struct kpi_traps *set, int fd, enum kpi_trap_kind kind, const u8 *path);
void kpi_traps_free(struct kpi_traps *set);
void kpi_traps_flush(void);
s64 kpi_caller_map(u64 len);
void kpi_syscall_set_arguments(u64 first, u64 second);
/* Returns whether the call is to be rewound. Otherwise it fails with EREMOTE. */
bool kapi_syscall_trapped(const struct kpi_syscall *call, const u8 *path, size_t len);

/* --- task/job_aliases.c --- */

struct kpi_aliases;

struct kpi_aliases *kpi_aliases_new(struct task_struct *init, const u8 *table, size_t len);
void kpi_aliases_free(struct kpi_aliases *aliases);

#endif
