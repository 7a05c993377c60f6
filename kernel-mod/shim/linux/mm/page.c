// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Allocation and reference counting of pages in RAM. */
#include <linux/gfp.h>
#include <linux/highmem.h>
#include <linux/siphash.h>
#include <linux/vmstat.h>

#include "internal.h"

struct page *kpi_page_alloc(void)
{
	return alloc_page(GFP_HIGHUSER_MOVABLE);
}

struct page *kpi_page_alloc_noretry(void)
{
	return alloc_page(GFP_HIGHUSER | __GFP_NORETRY | __GFP_NOWARN);
}

struct page *kpi_page_alloc_nowait(void)
{
	return alloc_page((GFP_HIGHUSER_MOVABLE | __GFP_NOWARN | __GFP_NORETRY) &
			  ~__GFP_DIRECT_RECLAIM);
}

struct page *kpi_page_alloc_huge(void)
{
	struct folio *folio;

	BUILD_BUG_ON(HOLON_HUGE_NR != KPI_MM_BATCH_MAX);
	if (!HOLON_HAS_HUGE_DEVICE_PAGES)
		return NULL;
	folio = folio_alloc(GFP_TRANSHUGE | __GFP_NORETRY, HOLON_HUGE_ORDER);
	return folio ? &folio->page : NULL;
}

struct page *kpi_page_get_subpage(struct page *page, u64 index)
{
	get_page(page + index);
	return page + index;
}

void kpi_page_get(struct page *page)
{
	get_page(page);
}

void kpi_page_put(struct page *page)
{
	put_page(page);
}

/* x86-64 has no highmem, so every page is in the direct map. */
void *kpi_page_addr(struct page *page)
{
	return page_address(page);
}

void kpi_page_zero(struct page *page)
{
	clear_highpage(page);
}

u64 kpi_page_frame(struct page *page)
{
	return page_to_pfn(page);
}

bool kpi_page_is_shared(struct page *page)
{
	struct folio *folio = page_folio(page);

	return folio_test_anon(folio) && folio_maybe_mapped_shared(folio);
}

u64 kpi_page_digest(const u8 *data, u64 key0, u64 key1)
{
	const siphash_key_t key = { { key0, key1 } };

	return siphash(data, PAGE_SIZE, &key);
}

struct page *kpi_cache_page_alloc(void)
{
	struct page *page = alloc_page(GFP_NOWAIT | __GFP_NOMEMALLOC | __GFP_RECLAIMABLE);

	if (page)
		mod_node_page_state(page_pgdat(page), NR_KERNEL_MISC_RECLAIMABLE, 1);
	return page;
}

void kpi_cache_page_free(struct page *page)
{
	mod_node_page_state(page_pgdat(page), NR_KERNEL_MISC_RECLAIMABLE, -1);
	__free_page(page);
}
