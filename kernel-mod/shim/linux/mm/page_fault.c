// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * A process touched a page that lives elsewhere.  The kernel calls us with the
 * address space locked for reading, the pool page locked and referenced.  Whoever
 * has to wait for the content lets go of both locks, and the access faults again: so
 * nobody waits for another node but who needs a page from there.  Only when the
 * content is here the mapping is taken apart, and put together at once.
 */
#include <linux/delay.h>
#include <linux/gfp.h>
#include <linux/highmem.h>
#include <linux/mmap_lock.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>

#include "internal.h"

/* What there is to replace the one page that was touched. */
static struct migrate_vma fault_args(struct vm_fault *vmf, unsigned long *src, unsigned long *dst)
{
	unsigned long addr = vmf->address & PAGE_MASK;

	return (struct migrate_vma){
		.vma = vmf->vma,
		.start = addr,
		.end = addr + PAGE_SIZE,
		.src = src,
		.dst = dst,
		.pgmap_owner = holon_pool_owner(),
		.flags = MIGRATE_VMA_SELECT_DEVICE_PRIVATE,
		.fault_page = vmf->page,
	};
}

/*
 * Has a page table stand for a huge page.  The kernel takes one apart only behind a
 * page table: else it finds the fault's own reference one too many.  Asked to put
 * single pages in the place of the whole it first makes the table and then sees that
 * reference; ours makes sure of that, for `any`, which is offered for the first page,
 * must not go in.
 */
static void fault_force_pmd_split(struct vm_fault *vmf, struct page *dummy, unsigned long *pfns)
{
	unsigned long addr = vmf->address & PMD_MASK;
	struct migrate_vma args = {
		.vma = vmf->vma,
		.start = addr,
		.end = addr + PMD_SIZE,
		.src = pfns,
		.dst = pfns + HOLON_HUGE_NR,
		.pgmap_owner = holon_pool_owner(),
		.flags = MIGRATE_VMA_SELECT_DEVICE_PRIVATE | MIGRATE_VMA_SELECT_COMPOUND,
		.fault_page = vmf->page,
	};

	if (addr < vmf->vma->vm_start || addr + PMD_SIZE > vmf->vma->vm_end)
		return;
	get_page(vmf->page);
	if (!migrate_vma_setup(&args)) {
		/* Without a page it is an empty entry: who discarded it all was faster. */
		if ((args.src[0] & MIGRATE_PFN_COMPOUND) &&
		    migrate_pfn_to_page(args.src[0]) == vmf->page) {
			get_page(dummy);
			lock_page(dummy);
			args.dst[0] = migrate_pfn(page_to_pfn(dummy));
		}
		migrate_vma_pages(&args);
		migrate_vma_finalize(&args);
	}
	put_page(vmf->page);
}

/* False if there is no memory for it. */
static bool fault_split_pmd(struct vm_fault *vmf)
{
	unsigned long *pfns = kvmalloc_array(2 * HOLON_HUGE_NR, sizeof(*pfns), GFP_KERNEL);
	struct page *dummy = alloc_page(GFP_HIGHUSER_MOVABLE);

	if (pfns && dummy)
		fault_force_pmd_split(vmf, dummy, pfns);
	if (dummy)
		put_page(dummy);
	kvfree(pfns);
	return pfns && dummy;
}

void kpi_fault_sleep_tick(void)
{
	schedule_timeout_killable(1);
}

/*
 * Who refers to the page needs its lock to leave, and gets that after a few of our tries at
 * the latest: a tick for each of these would add up.
 */
void kpi_fault_backoff(void)
{
	usleep_range(50, 100);
}

bool kpi_fault_is_dying(void)
{
	return fatal_signal_pending(current) || current->flags & (PF_EXITING | PF_DUMPCORE);
}

/*
 * A part of a huge page does not come alone: the page becomes single ones, and the
 * access faults again.  Where the kernel itself touches the page (rseq, a signal's
 * frame), VM_FAULT_OOM would end the process: only one that ends anyway gets that.
 */
static vm_fault_t fault_split_folio(struct vm_fault *vmf)
{
	unsigned long src = 0, dst = 0;
	struct migrate_vma args = fault_args(vmf, &src, &dst);

	/* Without an entry it is mapped whole. */
	if (!vmf->pte && !fault_split_pmd(vmf) && kpi_fault_is_dying())
		return VM_FAULT_OOM;
	if (!migrate_vma_setup(&args)) {
		migrate_vma_pages(&args);
		migrate_vma_finalize(&args);
	}
	/* Somebody refers to it, for a moment. */
	if (folio_test_large(page_folio(vmf->page)))
		kpi_fault_backoff();
	return 0;
}

struct page *kpi_fault_alloc_page(const struct kpi_fault *fault)
{
	const struct vm_fault *vmf = fault->vmf;
	gfp_t gfp = GFP_HIGHUSER_MOVABLE | __GFP_NOWARN;

	/* What was made free for the last try may lie where the mapping's policy wants no page. */
	if (fault->nowait || !(vmf->flags & FAULT_FLAG_TRIED))
		gfp &= ~__GFP_DIRECT_RECLAIM;
	return alloc_page_vma(gfp, vmf->vma, vmf->address);
}

int kpi_fault_install(const struct kpi_fault *fault, struct page *page)
{
	struct vm_fault *vmf = fault->vmf;
	unsigned long src = 0, dst = 0;
	struct migrate_vma args = fault_args(vmf, &src, &dst);
	int result = KPI_INSTALL_BUSY;

	if (migrate_vma_setup(&args))
		return KPI_INSTALL_STALE;
	/* Holes are not ours to fill. */
	if ((src & MIGRATE_PFN_MIGRATE) && migrate_pfn_to_page(src) != vmf->page)
		result = KPI_INSTALL_STALE;
	if ((src & MIGRATE_PFN_MIGRATE) && result != KPI_INSTALL_STALE) {
		get_page(page);
		lock_page(page);
		dst = migrate_pfn(page_to_pfn(page));
	}
	migrate_vma_pages(&args);
	if (dst && (src & MIGRATE_PFN_MIGRATE)) {
		result = KPI_INSTALL_DONE;
		/* Ours; the page table has its own. */
		put_page(page);
	}
	migrate_vma_finalize(&args);
	return result;
}

/* Does the kernel lock the address space anew for another try? */
static bool fault_may_unlock(const struct vm_fault *vmf)
{
	return vmf->flags & FAULT_FLAG_ALLOW_RETRY;
}

void kpi_fault_unlock(struct kpi_fault *fault)
{
	struct vm_fault *vmf = fault->vmf;

	fault->unlocked = 1;
	unlock_page(vmf->page);
	if (fault_may_unlock(vmf))
		mmap_read_unlock(vmf->vma->vm_mm);
}

static vm_fault_t fault_call_pager(struct vm_fault *vmf)
{
	struct kpi_fault fault = {
		.tag = holon_pool_tag(vmf->page),
		.addr = vmf->address & PAGE_MASK,
		.mm = (unsigned long)vmf->vma->vm_mm,
		.vmf = vmf,
		.nowait = !!(vmf->flags & FAULT_FLAG_RETRY_NOWAIT),
	};
	int rc = kapi_mm_page_fault(&fault);

	if (fault.unlocked) {
		/* Who called us unlocks it. */
		lock_page(vmf->page);
		if (fault_may_unlock(vmf))
			return VM_FAULT_RETRY;
	}
	if (rc == -EAGAIN)
		return VM_FAULT_RETRY;
	if (rc == -ENOMEM)
		return VM_FAULT_OOM;
	return rc ? VM_FAULT_SIGBUS : 0;
}

/*
 * khugepaged has the kernel bring back what is not there, to make a huge page of it.
 * It must not undo what memory was short for, nor wait for another node.  Other
 * threads of the kernel come in the name of somebody, by get_user_pages().
 */
static bool fault_is_collapse(const struct vm_fault *vmf)
{
	return (current->flags & PF_KTHREAD) && !current->mm && !(vmf->flags & FAULT_FLAG_REMOTE);
}

vm_fault_t holon_mm_fault(struct vm_fault *vmf)
{
	if (fault_is_collapse(vmf))
		return VM_FAULT_SIGBUS;
	if (folio_test_large(page_folio(vmf->page)))
		return fault_split_folio(vmf);
	return fault_call_pager(vmf);
}
