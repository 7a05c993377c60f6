// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Takes pages away from a process, in two looks.  At the first they are copied
 * while the process runs.  At the second, when others keep the copies, each is
 * unmapped for the time of a comparison, and goes if it is still the same.
 */
#include <linux/highmem.h>
#include <linux/mm.h>
#include <linux/mmap_lock.h>
#include <linux/pgtable.h>

#include "internal.h"

/* The pages of one page table that the batch names, from i on; each with a reference. */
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

/* A huge page's part: found by its directory entry. */
static struct page *evict_get_thp_page(struct kpi_evict *batch, u64 addr)
{
	pmd_t *pmd = holon_find_pmd(batch->mm, addr);
	struct page *page = NULL;
	spinlock_t *ptl;

	if (!pmd || !holon_vma_evictable(vma_lookup(batch->mm, addr)) ||
	    holon_is_arg_page(batch->mm, addr))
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
 * Is it on the kernel's lists?  For one that some processor has still to put there
 * migrate_vma_setup() waits for all of them, while the others of the batch are unmapped.
 */
static bool evict_on_lru(struct page *page)
{
	return folio_test_lru(page_folio(page));
}

/* Not touched since it was last looked at. */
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
	ptl = pmd_lock(mm, pmd);
	if (pmd_present(*pmd) && pmd_trans_huge(*pmd))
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

/* Unmaps pages from i on that lie side by side.  Gives the next position. */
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

/* The same content as was copied?  The page is locked, and nobody has it mapped. */
static bool evict_matches_copy(struct page *page, const void *copy)
{
	const void *addr = kmap_local_page(page);
	bool same = !memcmp(addr, copy, PAGE_SIZE);

	kunmap_local(addr);
	return same;
}

/* Those for which the pool has no page stay. */
static void evict_alloc_dst(struct kpi_evict *batch)
{
	struct page *page, *dpage;
	u64 i;

	for (i = 0; i < batch->pages; i++) {
		page = migrate_pfn_to_page(batch->src[i]);
		/* Holes are not ours to fill. */
		if (!page)
			batch->src[i] = 0;
		if (!page || !(batch->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		/* What was merged since the first look is others' page too, and KSM's. */
		if (!PageAnon(page) || folio_test_ksm(page_folio(page)) ||
		    !evict_matches_copy(page, batch->copy[i]))
			continue;
		dpage = holon_pool_alloc(batch->tag[i]);
		if (!dpage)
			return;
		batch->dst[i] = migrate_pfn(page_to_pfn(dpage));
	}
}

/* Which went.  The others' pool pages carry nothing that could be freed by name. */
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
