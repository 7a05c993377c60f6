/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Reclaim, memory cgroup and NUMA interfaces for remote swap. Included by kpi.h. */
#ifndef HOLON_KPI_RSWAP_H
#define HOLON_KPI_RSWAP_H

/* --- reclaim (mm/shrinker.c) --- */

/* A shrinker that is NUMA-aware but not memcg-aware. Freeing it waits for running callbacks. */
struct kpi_shrinker;
/* Registers a shrinker that scans up to `batch` pages per call. Returns NULL if out of memory. */
struct kpi_shrinker *kpi_shrinker_new(const char *name, void *data, u32 batch);
void kpi_shrinker_free(struct kpi_shrinker *shrinker);
/* The count_objects callback: returns the number of reclaimable pages on a NUMA node. */
u64 kapi_shrinker_count(void *data, u32 nid);
/* The scan_objects callback: returns the number of pages freed on the node, or -1 to stop. */
s64 kapi_shrinker_scan(void *data, u32 nid, u64 pages);

/* Whether shrinkers have freed enough pages for the current task's reclaim pass. */
bool kpi_reclaim_is_done(void);
bool kpi_is_kswapd(void);
/* False for kernel threads and for tasks with PF_MEMALLOC. */
bool kpi_may_wait_for_eviction(void);

/* --- memory cgroups (mm/memcg.c) --- */

/* Returns the lowest memory.max of the current task's cgroup and its ancestors, in pages. */
u64 kpi_memcg_max_pages(void);

/* --- NUMA (mm/numa.c) --- */

/*
 * Returns a mask of the NUMA nodes that have no zone above its high watermark. Nodes 63 and higher
 * share the top bit. All bits are set if only one node has memory.
 */
u64 kpi_numa_low_nodes(void);
/* Returns the NUMA node of an address in the direct map. */
u32 kpi_virt_to_nid(const void *addr);
/*
 * Returns the NUMA node of the page at a user address, -ENOENT if no evictable or huge page is
 * mapped there, or -EAGAIN if the mmap lock is contended. Always succeeds with a single node.
 */
int kpi_mm_page_nid(struct mm_struct *mm, u64 addr);
/* Returns the NUMA node of source page i. Call it before kpi_mm_evict_end(). */
u32 kpi_evict_nid(const struct kpi_evict *batch, u64 i);

#endif
