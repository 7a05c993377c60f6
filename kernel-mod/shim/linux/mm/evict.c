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
static u64 look_table(struct kpi_swap *swap, u64 i, struct page **page)
{
	u64 first = swap->addr[i], end = (first & PMD_MASK) + PMD_SIZE;
	struct vm_area_struct *vma = NULL;
	pmd_t *pmd = holon_pmd(swap->mm, first);
	spinlock_t *ptl;
	pte_t *pte;

	pte = pmd ? holon_pte_lock(swap->mm, pmd, first, &ptl) : NULL;
	for (; i < swap->pages && swap->addr[i] < end; i++) {
		u64 at = swap->addr[i];

		page[i] = NULL;
		if (!pte)
			continue;
		if (!vma || at >= vma->vm_end)
			vma = vma_lookup(swap->mm, at);
		if (!holon_may_swap(vma) || holon_stays(swap->mm, at))
			continue;
		page[i] = holon_pte_page(ptep_get(pte + ((at - first) >> PAGE_SHIFT)));
		if (page[i])
			get_page(page[i]);
	}
	if (pte)
		holon_pte_unlock(ptl);
	return i;
}

/* A huge page's part: found by its directory entry. */
static struct page *look_huge(struct kpi_swap *swap, u64 addr)
{
	pmd_t *pmd = holon_pmd(swap->mm, addr);
	struct page *page = NULL;
	spinlock_t *ptl;

	if (!pmd || !holon_may_swap(vma_lookup(swap->mm, addr)) ||
	    holon_stays(swap->mm, addr))
		return NULL;
	ptl = pmd_lock(swap->mm, pmd);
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

long kpi_mm_copy_out(struct kpi_swap *swap)
{
	struct page *page[KPI_SWAP_MAX];
	long copied = 0;
	u64 i;

	if (swap->pages > KPI_SWAP_MAX)
		return -EINVAL;
	if (!mmap_read_trylock(swap->mm))
		return -EAGAIN;
	for (i = 0; i < swap->pages;)
		i = look_table(swap, i, page);
	for (i = 0; i < swap->pages; i++)
		if (!page[i])
			page[i] = look_huge(swap, swap->addr[i]);
	mmap_read_unlock(swap->mm);
	for (i = 0; i < swap->pages; i++) {
		if (!page[i])
			continue;
		memcpy_from_page(swap->copy[i], page[i], 0, PAGE_SIZE);
		put_page(page[i]);
		copied |= 1L << i;
	}
	return copied;
}

/*
 * Is it on the kernel's lists?  For one that some processor has still to put there
 * migrate_vma_setup() waits for all of them, while the others of the batch are unmapped.
 */
static bool is_listed(struct page *page)
{
	return folio_test_lru(page_folio(page));
}

/* Not touched since it was last looked at. */
static bool is_idle(const struct kpi_swap *swap, u64 addr)
{
	struct mm_struct *mm = swap->mm;
	pmd_t *pmd = holon_pmd(mm, addr);
	struct page *page;
	bool idle = false;
	spinlock_t *ptl;
	pte_t *pte;

	if (!pmd)
		return false;
	pte = holon_pte_lock(mm, pmd, addr, &ptl);
	if (pte) {
		page = holon_pte_page(ptep_get(pte));
		idle = page && !pte_young(ptep_get(pte)) && (swap->drain || is_listed(page));
		holon_pte_unlock(ptl);
		return idle;
	}
	ptl = pmd_lock(mm, pmd);
	if (pmd_present(*pmd) && pmd_trans_huge(*pmd))
		idle = !pmd_young(*pmd) && (swap->drain || is_listed(pmd_page(*pmd)));
	spin_unlock(ptl);
	return idle;
}

static bool may_go(const struct kpi_swap *swap, u64 i, struct vm_area_struct *vma)
{
	u64 at = swap->addr[i];

	return swap->tag[i] && vma->vm_start <= at && at < vma->vm_end && is_idle(swap, at);
}

/* Unmaps pages from i on that lie side by side.  Gives the next position. */
static u64 unmap_run(struct kpi_swap *swap, u64 i)
{
	struct vm_area_struct *vma = vma_lookup(swap->mm, swap->addr[i]);
	struct migrate_vma args = {
		.src = (unsigned long *)&swap->src[i],
		.dst = (unsigned long *)&swap->dst[i],
		.pgmap_owner = holon_pool_owner(),
		.flags = MIGRATE_VMA_SELECT_SYSTEM,
	};
	u64 end = i;

	if (!holon_may_swap(vma))
		return i + 1;
	while (end < swap->pages && may_go(swap, end, vma) &&
	       swap->addr[end] == swap->addr[i] + (end - i) * PAGE_SIZE)
		end++;
	if (end == i)
		return i + 1;
	args.vma = vma;
	args.start = swap->addr[i];
	args.end = swap->addr[i] + (end - i) * PAGE_SIZE;
	if (migrate_vma_setup(&args))
		memset(args.src, 0, (end - i) * sizeof(*args.src));
	return end;
}

/* The same content as was copied?  The page is locked, and nobody has it mapped. */
static bool is_same(struct page *page, const void *copy)
{
	const void *at = kmap_local_page(page);
	bool same = !memcmp(at, copy, PAGE_SIZE);

	kunmap_local(at);
	return same;
}

/* Those for which the pool has no page stay. */
static void choose(struct kpi_swap *swap)
{
	struct page *page, *far;
	u64 i;

	for (i = 0; i < swap->pages; i++) {
		page = migrate_pfn_to_page(swap->src[i]);
		/* Holes are not ours to fill. */
		if (!page)
			swap->src[i] = 0;
		if (!page || !(swap->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		/* What was merged since the first look is others' page too, and KSM's. */
		if (!PageAnon(page) || folio_test_ksm(page_folio(page)) ||
		    !is_same(page, swap->copy[i]))
			continue;
		far = holon_pool_take(swap->tag[i]);
		if (!far)
			return;
		swap->dst[i] = migrate_pfn(page_to_pfn(far));
	}
}

/* Which went.  The others' pool pages carry nothing that could be freed by name. */
static void note(struct kpi_swap *swap)
{
	u64 i;

	for (i = 0; i < swap->pages; i++) {
		struct page *far = migrate_pfn_to_page(swap->dst[i]);

		if (!far)
			continue;
		if (swap->src[i] & MIGRATE_PFN_MIGRATE) {
			swap->gone |= 1U << i;
			swap->pfn[i] = page_to_pfn(far);
		} else {
			holon_pool_forget(far);
		}
	}
}

int kpi_mm_swap_begin(struct kpi_swap *swap)
{
	u64 i;

	swap->gone = 0;
	memset(swap->src, 0, sizeof(swap->src));
	memset(swap->dst, 0, sizeof(swap->dst));
	memset(swap->pfn, 0, sizeof(swap->pfn));
	if (swap->pages > KPI_SWAP_MAX)
		return -EINVAL;
	if (!mmap_read_trylock(swap->mm))
		return -EAGAIN;
	for (i = 0; i < swap->pages;)
		i = swap->tag[i] ? unmap_run(swap, i) : i + 1;
	choose(swap);
	migrate_device_pages((unsigned long *)swap->src, (unsigned long *)swap->dst,
			     swap->pages);
	note(swap);
	return 0;
}

void kpi_mm_swap_end(struct kpi_swap *swap)
{
	migrate_device_finalize((unsigned long *)swap->src, (unsigned long *)swap->dst,
				swap->pages);
	mmap_read_unlock(swap->mm);
}
