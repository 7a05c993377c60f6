/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The seam for a machine that is short of memory: who looks for some, and on which
 * memory node.  Included by kpi.h.
 */
#ifndef HOLON_KPI_RSWAP_H
#define HOLON_KPI_RSWAP_H

/* --- who looks for memory (mm/shrinker.c) --- */

/* Memory that the kernel may ask back; free() waits until no call is under way. */
struct kpi_shrinker;
/* Is asked for `batch` pages at most at a time, again and again. */
struct kpi_shrinker *kpi_shrinker_new(const char *name, void *data, u32 batch);
void kpi_shrinker_free(struct kpi_shrinker *shrinker);
/* In any task that allocates, for each memory node: how many pages it has. */
u64 kapi_shrinker_count(void *data, u32 nid);
/* How many pages of that node were given back, or -1: not from here. */
s64 kapi_shrinker_scan(void *data, u32 nid, u64 pages);

/* The calling task has got as many pages as it looks for at a time. */
bool kpi_reclaim_is_done(void);
/* It is the kernel's thread that looks for memory ahead of need. */
bool kpi_is_kswapd(void);
/* It may wait for programs' pages to go, and would get what they leave. */
bool kpi_may_wait_for_eviction(void);

/* --- control groups (mm/memcg.c) --- */

/* Pages that the calling task's group may have at most, by its limit and those above it. */
u64 kpi_memcg_max_pages(void);

/* --- memory nodes (mm/numa.c) --- */

/*
 * A bit for each node that has hardly a page free, those from 63 on sharing one; all
 * bits where there is only one node.
 */
u64 kpi_numa_low_nodes(void);
/* Where memory of the kernel's lies. */
u32 kpi_virt_to_nid(const void *addr);
/* Where the page at a user address lies; -errno if there is none, or it can't be told now. */
int kpi_mm_page_nid(struct mm_struct *mm, u64 addr);
/* Where page i of the batch lay, that has gone; between kpi_mm_evict_begin() and _end(). */
u32 kpi_evict_nid(const struct kpi_evict *batch, u64 i);

#endif
