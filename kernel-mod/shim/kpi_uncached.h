/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Uncached mappings: shared memory whose pages stay at home. Included by kpi.h. */
#ifndef HOLON_KPI_UNCACHED_H
#define HOLON_KPI_UNCACHED_H

/* --- away from home (mm/uncached.c) --- */

/* A user-mode instruction that has faulted on an uncached mapping. */
struct kpi_trap {
	u64 general[16], ip, flags; /* the general registers are in the order of their encoding */
	u64 address;
	u32 thread; /* its ID in the job */
	u8 code[15], code_len;
};

/* An uncached mapping, and the offset in its file that an address corresponds to. */
struct kpi_uncached {
	struct kpi_file *file; /* a reference */
	u64 offset, flags;
};

u32 kpi_uncached_job(void); /* the caller's job, or 0; takes no lock */
/* own: finds the first uncached mapping in a range. */
bool kpi_uncached_find(u64 address, u64 len, struct kpi_uncached *out);
/* own: the next cached mapping of holonfs in a range that can be stored to (fs/client_page.c). */
struct kpi_file *kpi_cached_mapping_next(u64 *address, u64 end);
bool kpi_holds_robust_mutex(struct task_struct *thread);
/* own: the futex wait that restart_syscall(2) would continue, if any (task/syscall_restart.c). */
bool kpi_restart_futex(struct kpi_restart *out);

/* These three run in task work. The first updates the registers, or returns false for SIGBUS. */
bool kapi_uncached_trap(struct kpi_trap *trap);
/* A system call has failed on uncached memory. Returns whether to make it again. */
bool kapi_uncached_call_failed(const struct kpi_syscall *call);
/* A transfer is about to continue. Returns whether it has to wait for a return home. */
bool kapi_uncached_holds_call(const struct kpi_syscall *call);
/* Whether a new shared mapping is uncached. With `may_begin`, it is if there is another writer. */
bool kapi_file_maps_uncached(struct kpi_file *file, bool may_begin);
/* The file gets a shared mapping without write permission. Its old pages are dropped afterwards. */
int kapi_file_maps_read_only(struct kpi_file *file);

/* --- at home (mm/shared_memory.c, mm/futex_agent.c) --- */

/* Whether it is a file of tmpfs that could be mapped shared and writable. */
bool kpi_shm_is_writable(struct kpi_file *file);
/* Locks the page of an aligned word of such a file. */
int kpi_shm_word_lock(struct kpi_file *file, u64 offset, u64 **word);
void kpi_shm_word_unlock(u64 *word, bool is_dirty);

struct kpi_futex_call {
	u64 offset, timeout_ns; /* U64_MAX: none */
	u32 value, bitset;
	bool waits;
};

struct kpi_futex_agent;
int kpi_futex_agent_new(struct kpi_futex_agent **out);
/*
 * Returns the result of futex(2) on a word of the file. A signal to the caller ends a wait with
 * -EINTR. -ESRCH means that the agent has died, and the result is unknown.
 */
int kpi_futex_agent_call(struct kpi_futex_agent *agent, struct kpi_file *file,
			 const struct kpi_futex_call *call);
void kpi_futex_agent_free(struct kpi_futex_agent *agent);

#endif
