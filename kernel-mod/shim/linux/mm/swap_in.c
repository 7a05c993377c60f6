// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Brings pool pages back without a fault: by frame number, wherever they are
 * mapped.  A frame may have been given up, and even handed out again, since its
 * content was asked for; its tag tells.
 */
#include <linux/mm.h>
#include <linux/mmap_lock.h>

#include "internal.h"

static void back_choose(struct kpi_bring_back *back)
{
	u64 i;

	for (i = 0; i < back->pages; i++) {
		struct page *old = migrate_pfn_to_page(back->src[i]);

		back->dst[i] = 0;
		if (!old || !(back->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		if (holon_pool_tag(old) != back->tag[i])
			continue;
		get_page(back->page[i]);
		lock_page(back->page[i]);
		back->dst[i] = migrate_pfn(page_to_pfn(back->page[i]));
	}
}

/* Drops our own reference to each page that is in use now. */
static long back_note(struct kpi_bring_back *back)
{
	long moved = 0;
	u64 i;

	for (i = 0; i < back->pages; i++) {
		if (!back->dst[i] || !(back->src[i] & MIGRATE_PFN_MIGRATE))
			continue;
		put_page(back->page[i]);
		back->page[i] = NULL;
		moved++;
	}
	return moved;
}

long kpi_mm_bring_back(struct kpi_bring_back *back)
{
	unsigned long *src = (unsigned long *)back->src;
	unsigned long *dst = (unsigned long *)back->dst;
	long moved;
	u64 i;
	int rc;

	if (back->pages > KPI_MM_BATCH_MAX)
		return -EINVAL;
	for (i = 0; i < back->pages; i++)
		if (!holon_pool_has(back->pfn[i]))
			return -EINVAL;
	memcpy(back->src, back->pfn, back->pages * sizeof(*back->src));
	rc = migrate_device_pfns(src, back->pages);
	if (rc)
		return rc;
	back_choose(back);
	migrate_device_pages(src, dst, back->pages);
	moved = back_note(back);
	migrate_device_finalize(src, dst, back->pages);
	return moved;
}

/* Still the one meant, and huge?  Locked. */
static bool huge_is(const struct kpi_huge *huge, struct page *old)
{
	return old && folio_nr_pages(page_folio(old)) == HOLON_HUGE &&
	       holon_pool_tag(old) == huge->tag;
}

int kpi_mm_bring_back_huge(struct kpi_huge *huge)
{
	unsigned long *src = (unsigned long *)huge->src;
	unsigned long *dst = (unsigned long *)huge->dst;
	int moved, rc;

	if (!IS_ALIGNED(huge->pfn, HOLON_HUGE) || !holon_pool_has(huge->pfn))
		return -EINVAL;
	if (page_ref_count(huge->page) != 1)
		return 2;
	memset(src, 0, HOLON_HUGE * sizeof(*src));
	memset(dst, 0, HOLON_HUGE * sizeof(*dst));
	rc = migrate_device_range(src, huge->pfn, HOLON_HUGE);
	if (rc)
		return rc;
	if ((src[0] & MIGRATE_PFN_MIGRATE) && huge_is(huge, migrate_pfn_to_page(src[0]))) {
		get_page(huge->page);
		lock_page(huge->page);
		dst[0] = migrate_pfn(page_to_pfn(huge->page)) | MIGRATE_PFN_COMPOUND;
	}
	migrate_device_pages(src, dst, HOLON_HUGE);
	moved = dst[0] && (src[0] & MIGRATE_PFN_MIGRATE);
	if (moved) {
		/* Ours; the page tables have their own. */
		put_page(huge->page);
		huge->page = NULL;
	}
	migrate_device_finalize(src, dst, HOLON_HUGE);
	return moved;
}

/* The number of a huge page in its mappings, if it is the one meant. */
static bool huge_index(const struct kpi_huge *huge, pgoff_t *index)
{
	struct folio *folio = (struct folio *)pfn_to_page(huge->pfn);
	bool found;

	if (!folio_try_get(folio))
		return false;
	found = huge_is(huge, &folio->page);
	*index = folio->index;
	folio_put(folio);
	return found;
}

/* Asks for the part of the huge page that this mapping could have, and leaves it. */
static void split_in(struct vm_area_struct *vma, pgoff_t index, struct kpi_huge *huge)
{
	pgoff_t first = max(index, vma->vm_pgoff);
	pgoff_t end = min(index + HOLON_HUGE, vma->vm_pgoff + vma_pages(vma));
	struct migrate_vma args = {
		.vma = vma,
		.start = vma->vm_start + (first - vma->vm_pgoff) * PAGE_SIZE,
		.end = vma->vm_start + (end - vma->vm_pgoff) * PAGE_SIZE,
		.src = (unsigned long *)huge->src,
		.dst = (unsigned long *)huge->dst,
		.pgmap_owner = holon_pool_owner(),
		.flags = MIGRATE_VMA_SELECT_DEVICE_PRIVATE,
	};

	if (first >= end || migrate_vma_setup(&args))
		return;
	migrate_vma_pages(&args);
	migrate_vma_finalize(&args);
}

int kpi_mm_split(struct mm_struct *mm, struct kpi_huge *huge)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, 0);
	pgoff_t index;

	if (!IS_ALIGNED(huge->pfn, HOLON_HUGE) || !holon_pool_has(huge->pfn))
		return -EINVAL;
	if (!huge_index(huge, &index))
		return -ENOENT;
	if (!mmap_read_trylock(mm))
		return -EAGAIN;
	/* Wherever a mapping was moved to, it has kept its pages' numbers. */
	for_each_vma(vmi, vma)
		if (vma_is_anonymous(vma))
			split_in(vma, index, huge);
	mmap_read_unlock(mm);
	return huge_index(huge, &index) ? -ENOENT : 0;
}
