// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Evicts pages in two passes, so that no page is unmapped during a network round trip.
 *
 * 1. kpi_mm_copy_out() copies the pages while the process keeps running. The caller sends the
 *    copies to their holders and waits for the acknowledgements.
 * 2. kpi_mm_evict_begin() unmaps each page, compares it with its copy, and migrates it to a device
 *    page if they are equal. kpi_mm_evict_end() maps the device pages and remaps the rest.
 *
 * No lock or page reference is held between the passes. A copy may be torn or stale, and the
 * address may even map another page by then. Only the comparison makes eviction correct; the
 * accessed bit merely avoids unmapping pages that are in use.
 *
 * The mmap lock is only ever tried, because its holder may be in reclaim, waiting for eviction.
 */
#include <linux/highmem.h>
#include <linux/mm.h>
#include <linux/mmap_lock.h>
#include <linux/pgtable.h>

#include "internal.h"

/*
 * Takes a reference to each evictable page of the batch, from index i to the end of its page table.
 * Sets the other entries of `page` in that range to NULL. Returns the next index.
 */
static u64 evict_get_pte_pages(struct kpi_evict *batch, u64 i, struct page **page)
{
	u64 first = batch->addr[i], end = (first & PMD_MASK) + PMD_SIZE;
	struct vm_area_struct *vma = NULL;
	pmd_t *pmd = holon_find_pmd(batch->mm, first);
	spinlock_t *ptl;
	pte_t *pte;

	pte = pmd ? holon_pte_lock(batch->mm, pmd, first, &ptl) : NULL;
	for (; i < batch->pages && batch->addr[i] < end; i++) {
		u64 addr = batch->addr[i];

		page[i] = NULL;
		if (!pte)
			continue;
		if (!vma || addr >= vma->vm_end)
			vma = vma_lookup(batch->mm, addr);
		if (!holon_vma_evictable(vma) || holon_is_arg_page(batch->mm, addr))
			continue;
		page[i] = holon_evictable_page(ptep_get(pte + ((addr - first) >> PAGE_SHIFT)));
		if (page[i])
			get_page(page[i]);
	}
	if (pte)
		holon_pte_unlock(ptl);
	return i;
}

/* Returns a reference to the subpage at `addr` of an unshared, PMD-mapped THP, or NULL. */
static struct page *evict_get_thp_page(struct kpi_evict *batch, u64 addr)
{
	pmd_t *pmd = holon_find_pmd(batch->mm, addr);
	struct page *page = NULL;
	spinlock_t *ptl;

	if (!pmd || !holon_evicts_large_folios() ||
	    !holon_vma_evictable(vma_lookup(batch->mm, addr)) || holon_is_arg_page(batch->mm, addr))
		return NULL;
	ptl = pmd_lock(batch->mm, pmd);
	if (pmd_present(*pmd) && pmd_trans_huge(*pmd)) {
		page = pmd_page(*pmd) + ((addr & ~PMD_MASK) >> PAGE_SHIFT);
		if (folio_test_anon(page_folio(page)) &&
		    !folio_maybe_mapped_shared(page_folio(page)))
			get_page(page);
		else
			page = NULL;
	}
	spin_unlock(ptl);
	return page;
}

long kpi_mm_copy_out(struct kpi_evict *batch)
{
	struct page *page[KPI_SWAP_MAX];
	long copied = 0;
	u64 i;

	if (batch->pages > KPI_SWAP_MAX)
		return -EINVAL;
	if (!mmap_read_trylock(batch->mm))
		return -EAGAIN;
	for (i = 0; i < batch->pages;)
		i = evict_get_pte_pages(batch, i, page);
	for (i = 0; i < batch->pages; i++)
		if (!page[i])
			page[i] = evict_get_thp_page(batch, batch->addr[i]);
	mmap_read_unlock(batch->mm);
	for (i = 0; i < batch->pages; i++) {
		if (!page[i])
			continue;
		memcpy_from_page(batch->copy[i], page[i], 0, PAGE_SIZE);
		put_page(page[i]);
		copied |= 1L << i;
	}
	return copied;
}

/*
 * For a folio that is still in another CPU's LRU batch, migrate_vma_setup() calls
 * lru_add_drain_all(). That waits for other CPUs while pages of our batch are unmapped, so such
 * folios are skipped unless the caller sets `drain`.
 */
static bool evict_on_lru(struct page *page)
{
	return folio_test_lru(page_folio(page));
}

/* Whether the page's accessed bit is clear, and it is on the LRU or draining is allowed. */
static bool evict_is_idle(const struct kpi_evict *batch, u64 addr)
{
	struct mm_struct *mm = batch->mm;
	pmd_t *pmd = holon_find_pmd(mm, addr);
	struct page *page;
	bool idle = false;
	spinlock_t *ptl;
	pte_t *pte;

	if (!pmd)
		return false;
	pte = holon_pte_lock(mm, pmd, addr, &ptl);
	if (pte) {
		page = holon_evictable_page(ptep_get(pte));
		idle = page && !pte_young(ptep_get(pte)) && (batch->drain || evict_on_lru(page));
		holon_pte_unlock(ptl);
		return idle;
	}
	if (!holon_evicts_large_folios())
		return false;
	ptl = pmd_lock(mm, pmd);
	/* A locked huge page cannot be split. */
	if (pmd_present(*pmd) && pmd_trans_huge(*pmd) && !folio_test_locked(pmd_folio(*pmd)))
		idle = !pmd_young(*pmd) && (batch->drain || evict_on_lru(pmd_page(*pmd)));
	spin_unlock(ptl);
	return idle;
}

static bool evict_is_candidate(const struct kpi_evict *batch, u64 i, struct vm_area_struct *vma)
{
	u64 addr = batch->addr[i];

	return batch->tag[i] && vma->vm_start <= addr && addr < vma->vm_end &&
	       evict_is_idle(batch, addr);
}

/*
 * Locks and unmaps consecutive candidates in one VMA, from index i on. migrate_vma_setup() splits
 * any THP among them. Returns the next index.
 */
static u64 evict_unmap_run(struct kpi_evict *batch, u64 i)
{
	struct vm_area_struct *vma = vma_lookup(batch->mm, batch->addr[i]);
	struct migrate_vma args = {
		.src = (unsigned long *)&batch->src[i],
		.dst = (unsigned long *)&batch->dst[i],
		.pgmap_owner = holon_pool_owner(),
		.flags = MIGRATE_VMA_SELECT_SYSTEM,
	};
	u64 end = i;

	if (!holon_vma_evictable(vma))
		return i + 1;
	while (end < batch->pages && evict_is_candidate(batch, end, vma) &&
	       batch->addr[end] == batch->addr[i] + (end - i) * PAGE_SIZE)
		end++;
	if (end == i)
		return i + 1;
	args.vma = vma;
	args.start = batch->addr[i];
	args.end = batch->addr[i] + (end - i) * PAGE_SIZE;
	if (migrate_vma_setup(&args))
		memset(args.src, 0, (end - i) * sizeof(*args.src));
	return end;
}

/* The page is locked, unmapped and not pinned, so its data cannot change any more. */
static bool evict_matches_copy(struct page *page, const void *copy)
{
	const void *addr = kmap_local_page(page);
	bool same = !memcmp(addr, copy, PAGE_SIZE);

	kunmap_local(addr);
	return same;
}

/* Allocates a device page for each unchanged page. If the pool runs out, the rest stay resident. */
static void evict_alloc_dst(struct kpi_evict *batch)
{
	struct page *page, *dpage;
	u64 i;

	for (i = 0; i < batch->pages; i++) {
		page = migrate_pfn_to_page(batch->src[i]);
		/* migrate_vma_setup() also offers holes and the zero page for migration. */
		if (!page)
			batch->src[i] = 0;
		if (!page || !(batch->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		/* Check again under the page lock: KSM may have merged the page meanwhile. */
		if (!PageAnon(page) || folio_test_ksm(page_folio(page)) ||
		    !holon_may_become_device_page(page_folio(page)) ||
		    !evict_matches_copy(page, batch->copy[i]))
			continue;
		dpage = holon_pool_alloc(batch->tag[i]);
		if (!dpage)
			return;
		batch->dst[i] = migrate_pfn(page_to_pfn(dpage));
	}
}

/*
 * Records which pages were migrated. kpi_mm_evict_end() frees the unused device pages. Their tags
 * are cleared first, because the caller still owns those swap entries.
 */
static void evict_record_results(struct kpi_evict *batch)
{
	u64 i;

	for (i = 0; i < batch->pages; i++) {
		struct page *dpage = migrate_pfn_to_page(batch->dst[i]);

		if (!dpage)
			continue;
		if (batch->src[i] & MIGRATE_PFN_MIGRATE) {
			batch->evicted |= 1U << i;
			batch->pfn[i] = page_to_pfn(dpage);
		} else {
			holon_pool_clear_tag(dpage);
		}
	}
}

int kpi_mm_evict_begin(struct kpi_evict *batch)
{
	u64 i;

	batch->evicted = 0;
	memset(batch->src, 0, sizeof(batch->src));
	memset(batch->dst, 0, sizeof(batch->dst));
	memset(batch->pfn, 0, sizeof(batch->pfn));
	if (batch->pages > KPI_SWAP_MAX)
		return -EINVAL;
	if (!mmap_read_trylock(batch->mm))
		return -EAGAIN;
	for (i = 0; i < batch->pages;)
		i = batch->tag[i] ? evict_unmap_run(batch, i) : i + 1;
	evict_alloc_dst(batch);
	migrate_device_pages((unsigned long *)batch->src, (unsigned long *)batch->dst,
			     batch->pages);
	evict_record_results(batch);
	return 0;
}

void kpi_mm_evict_end(struct kpi_evict *batch)
{
	migrate_device_finalize((unsigned long *)batch->src, (unsigned long *)batch->dst,
				batch->pages);
	mmap_read_unlock(batch->mm);
}
