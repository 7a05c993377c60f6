// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Finds the NUMA node of a page, and the NUMA nodes that are low on memory. */
#include <linux/mm.h>
#include <linux/mmap_lock.h>
#include <linux/mmzone.h>
#include <linux/nodemask.h>
#include <linux/pgtable.h>

#include "internal.h"

/* Free pages within the zone's largest lowmem reserve do not count. */
static bool zone_above_high_wmark(struct zone *zone)
{
	long reserve = 0;
	int i;

	for (i = zone_idx(zone); i < MAX_NR_ZONES; i++)
		reserve = max(reserve, zone->lowmem_reserve[i]);
	return zone_page_state(zone, NR_FREE_PAGES) > reserve + high_wmark_pages(zone);
}

static bool numa_node_is_low(int nid)
{
	int i;

	for (i = 0; i < MAX_NR_ZONES; i++) {
		struct zone *zone = &NODE_DATA(nid)->node_zones[i];

		if (populated_zone(zone) && zone_above_high_wmark(zone))
			return false;
	}
	return true;
}

u64 kpi_numa_low_nodes(void)
{
	u64 nodes = 0;
	int nid;

	if (num_node_state(N_MEMORY) == 1)
		return ~0ULL;
	for_each_node_state(nid, N_MEMORY)
		if (numa_node_is_low(nid))
			nodes |= 1ULL << min(nid, 63);
	return nodes;
}

u32 kpi_virt_to_nid(const void *addr)
{
	return page_to_nid(virt_to_page(addr));
}

u32 kpi_evict_nid(const struct kpi_evict *batch, u64 i)
{
	struct page *page = migrate_pfn_to_page(batch->src[i]);

	return page ? page_to_nid(page) : 0;
}

/* The caller holds the mmap lock. */
static int user_page_nid(struct mm_struct *mm, unsigned long addr)
{
	pmd_t *pmd = holon_find_pmd(mm, addr);
	int nid = -ENOENT;
	spinlock_t *ptl;
	pte_t *pte;

	if (!pmd)
		return nid;
	pte = holon_pte_lock(mm, pmd, addr, &ptl);
	if (pte) {
		struct page *page = holon_evictable_page(ptep_get(pte));

		if (page)
			nid = page_to_nid(page);
		holon_pte_unlock(ptl);
		return nid;
	}
	ptl = pmd_lock(mm, pmd);
	if (pmd_present(*pmd) && pmd_trans_huge(*pmd))
		nid = page_to_nid(pmd_page(*pmd));
	spin_unlock(ptl);
	return nid;
}

int kpi_mm_page_nid(struct mm_struct *mm, u64 addr)
{
	int nid;

	if (num_node_state(N_MEMORY) == 1)
		return first_memory_node;
	if (!mmap_read_trylock(mm))
		return -EAGAIN;
	nid = user_page_nid(mm, addr);
	mmap_read_unlock(mm);
	return nid;
}
