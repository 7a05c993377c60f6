// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Finds evictable pages and samples their accessed bits. Also has the page table helpers. */
#include <linux/mm.h>
#include <linux/mmap_lock.h>
#include <linux/mmu_notifier.h>
#include <linux/moduleparam.h>
#include <linux/page_idle.h>
#include <linux/pgtable.h>
#include <linux/userfaultfd_k.h>

#include "internal.h"

/* VMAs that are special or shared, must stay resident, or can simply be discarded by reclaim. */
#define UNEVICTABLE_VM_FLAGS (VM_SPECIAL | VM_SHARED | VM_LOCKED | VM_DROPPABLE)

static bool small_pages_fallback;
module_param(small_pages_fallback, bool, 0444);
MODULE_PARM_DESC(small_pages_fallback, "Evict pages as on a kernel before 7.2 (for tests)");

/* The kernel exports none of its THP settings, so the daemon copies the widest one from sysfs. */
enum { THP_NEVER, THP_MADVISE, THP_ALWAYS };
static unsigned int thp_mode = THP_ALWAYS;
module_param(thp_mode, uint, 0644);
MODULE_PARM_DESC(thp_mode, "Where faults allocate huge pages: 0 never, 1 if advised, 2 always "
			   "(set by holond)");

bool holon_evicts_large_folios(void)
{
	return HOLON_MIGRATES_ALL_FOLIOS && !small_pages_fallback;
}

/*
 * Before Linux 7.2, migrate_vma_setup() must never meet a large folio. 6.18 leaks one that is
 * locked, and 7.0 takes its reference only after dropping the page table lock, when the folio may
 * have been freed. Checking each page first is not enough, because the mmap read lock lets the
 * process discard a small page and fault a large one in. The lock does exclude a collapse, and a
 * change of these flags.
 */
static bool scan_may_fault_large_folios(const struct vm_area_struct *vma)
{
	const unsigned int mode = READ_ONCE(thp_mode);

	if (!IS_ENABLED(CONFIG_TRANSPARENT_HUGEPAGE) || (vma->vm_flags & VM_NOHUGEPAGE))
		return false;
	return mode == THP_MADVISE ? !!(vma->vm_flags & VM_HUGEPAGE) : mode != THP_NEVER;
}

/*
 * VM_MERGEABLE is excluded because of a race with ksmd, which maps a KSM page before it adds the
 * mapping to the page's stable node. If migrate_vma_setup() unmaps the page in between, the rmap
 * walk misses the migration entry. The entry is never removed, and an access faults forever.
 */
bool holon_vma_evictable(struct vm_area_struct *vma)
{
	return vma && vma_is_anonymous(vma) && !is_vm_hugetlb_page(vma) && !vma_is_dax(vma) &&
	       !(vma->vm_flags & (UNEVICTABLE_VM_FLAGS | VM_MERGEABLE)) &&
	       !userfaultfd_armed(vma) && !mm_has_notifiers(vma->vm_mm) &&
	       (holon_evicts_large_folios() || !scan_may_fault_large_folios(vma));
}

static bool range_overlaps_page(unsigned long start, unsigned long end, unsigned long addr)
{
	return start < end && addr >= (start & PAGE_MASK) && addr < PAGE_ALIGN(end);
}

bool holon_is_arg_page(struct mm_struct *mm, unsigned long addr)
{
	return range_overlaps_page(READ_ONCE(mm->arg_start), READ_ONCE(mm->arg_end), addr) ||
	       range_overlaps_page(READ_ONCE(mm->env_start), READ_ONCE(mm->env_end), addr);
}

pmd_t *holon_find_pmd(struct mm_struct *mm, unsigned long addr)
{
	pgd_t *pgd = pgd_offset(mm, addr);
	p4d_t *p4d;
	pud_t *pud;

	/*
	 * munmap() detaches its VMAs, downgrades the mmap lock and only then frees their page
	 * tables. The read lock thus keeps a table alive only if an attached VMA uses it.
	 */
	if (!find_vma_intersection(mm, addr & PMD_MASK, (addr & PMD_MASK) + PMD_SIZE))
		return NULL;
	if (pgd_none(*pgd))
		return NULL;
	p4d = p4d_offset(pgd, addr);
	if (p4d_none(READ_ONCE(*p4d)))
		return NULL;
	pud = pud_offset(p4d, addr);
	if (pud_none(READ_ONCE(*pud)) || pud_leaf(READ_ONCE(*pud)))
		return NULL;
	return pmd_offset(pud, addr);
}

/*
 * Equivalent to pte_offset_map_lock(), which is not exported. A PTE table can be freed under the
 * mmap read lock, but only an RCU grace period after it was detached from the PMD. RCU thus keeps
 * its lock valid, and rereading the PMD under that lock shows that the table is still attached.
 */
pte_t *holon_pte_lock(struct mm_struct *mm, pmd_t *pmd, unsigned long addr, spinlock_t **ptl)
{
	pmd_t val;

	for (;;) {
		rcu_read_lock();
		val = pmdp_get_lockless(pmd);
		if (pmd_none(val) || !pmd_present(val) || pmd_trans_huge(val) || pmd_bad(val))
			break;
		*ptl = pte_lockptr(mm, &val);
		spin_lock(*ptl);
		if (pmd_same(val, pmdp_get_lockless(pmd)))
			return pte_offset_kernel(&val, addr);
		holon_pte_unlock(*ptl);
	}
	rcu_read_unlock();
	return NULL;
}

void holon_pte_unlock(spinlock_t *ptl)
{
	spin_unlock(ptl);
	rcu_read_unlock();
}

/* Only anonymous folios in RAM that are neither shared nor pinned for DMA are evicted. */
static bool scan_folio_evictable(struct folio *folio)
{
	return folio_test_anon(folio) && !folio_test_ksm(folio) &&
	       !folio_is_zone_device(folio) && !folio_maybe_mapped_shared(folio) &&
	       !folio_maybe_dma_pinned(folio) && holon_may_become_device_page(folio) &&
	       (holon_evicts_large_folios() || !folio_test_large(folio));
}

struct page *holon_evictable_page(pte_t pte)
{
	struct page *page;

	if (!pte_present(pte) || pte_special(pte) || !pfn_valid(pte_pfn(pte)))
		return NULL;
	page = pte_page(pte);
	return scan_folio_evictable(page_folio(page)) ? page : NULL;
}

/*
 * Tests and clears the accessed bit of a PTE or PMD, without a TLB flush. As in idle page tracking,
 * the folio's young flag preserves the access for folio_referenced().
 */
bool holon_clear_accessed(unsigned long *entry, struct folio *folio)
{
	if (!test_and_clear_bit(_PAGE_BIT_ACCESSED, entry))
		return false;
	folio_set_young(folio);
	return true;
}

static void scan_huge_pmd(pmd_t *pmd, struct mm_struct *mm, unsigned long first,
			  unsigned long pages, struct kpi_region *out)
{
	spinlock_t *ptl = pmd_lock(mm, pmd);
	struct folio *folio;

	if (pmd_present(*pmd) && pmd_trans_huge(*pmd)) {
		folio = page_folio(pmd_page(*pmd));
		if (scan_folio_evictable(folio)) {
			bitmap_set((unsigned long *)out->evictable, first, pages);
			if (holon_clear_accessed((unsigned long *)pmd, folio))
				bitmap_set((unsigned long *)out->accessed, first, pages);
		}
	}
	spin_unlock(ptl);
}

static void scan_pmd_range(struct mm_struct *mm, unsigned long addr, unsigned long end,
			   struct kpi_region *out)
{
	unsigned long bit = (addr & ~PMD_MASK) >> PAGE_SHIFT;
	pmd_t *pmd = holon_find_pmd(mm, addr);
	struct page *page;
	spinlock_t *ptl;
	pte_t *pte;

	if (!pmd)
		return;
	pte = holon_pte_lock(mm, pmd, addr, &ptl);
	if (!pte) {
		scan_huge_pmd(pmd, mm, bit, (end - addr) >> PAGE_SHIFT, out);
		return;
	}
	for (; addr < end; addr += PAGE_SIZE, pte++, bit++) {
		page = holon_evictable_page(ptep_get(pte));
		if (!page || holon_is_arg_page(mm, addr))
			continue;
		__set_bit(bit, (unsigned long *)out->evictable);
		if (holon_clear_accessed(&pte->pte, page_folio(page)))
			__set_bit(bit, (unsigned long *)out->accessed);
	}
	holon_pte_unlock(ptl);
}

/* Scans one PMD-sized region, which may span VMAs. Returns whether it has evictable pages. */
static bool scan_region(struct mm_struct *mm, u64 start, struct kpi_region *out)
{
	struct vm_area_struct *vma;
	VMA_ITERATOR(vmi, mm, start);

	memset(out, 0, sizeof(*out));
	out->start = start;
	for_each_vma_range(vmi, vma, start + PMD_SIZE)
		if (holon_vma_evictable(vma))
			scan_pmd_range(mm, max_t(u64, vma->vm_start, start),
				       min_t(u64, vma->vm_end, start + PMD_SIZE), out);
	return !bitmap_empty((unsigned long *)out->evictable, PTRS_PER_PTE);
}

long kpi_mm_scan_regions(struct mm_struct *mm, u64 start, struct kpi_region *out, u64 max,
			 u64 *next)
{
	struct vm_area_struct *vma;
	long n = 0;
	u64 step;

	*next = ~0ULL;
	if (!mmap_read_trylock(mm))
		return -EAGAIN;
	while ((vma = find_vma(mm, start))) {
		if (!holon_vma_evictable(vma)) {
			start = vma->vm_end;
			continue;
		}
		start = max_t(u64, start, vma->vm_start) & PMD_MASK;
		if ((u64)n == max || need_resched()) {
			*next = start;
			break;
		}
		/*
		 * Skip empty upper levels at once: programs reserve terabytes that they never use.
		 */
		if (holon_pmd_populated(mm, start, &step))
			n += scan_region(mm, start, &out[n]);
		start = (start & ~(step - 1)) + step;
	}
	mmap_read_unlock(mm);
	return n;
}
