// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Handles CPU faults on device pages.
 *
 * The kernel calls migrate_to_ram with the mmap read lock held (never a per-VMA lock), and with the
 * device page locked and referenced. It unlocks and releases the page when the call returns.
 *
 * A task that must wait for the data first drops the page lock and, if the fault allows a retry,
 * the mmap lock. Otherwise a slow peer would block tasks that do not need the page. The access then
 * faults again. Migration starts only when the data is local, so no migration entry exists during a
 * network round trip.
 *
 * A waiting task keeps its reference, and migration fails if a page has any that it cannot account
 * for. Waiting for those references to go does not work: each task needs the page lock to leave the
 * handler, and competes for it with all those that have left and fault again. The waiters are
 * therefore listed, and the task that installs the page discounts their references. They cannot
 * simply drop them: the kernel unlocks and releases the page afterwards, by when it could have
 * been reused.
 */
#include <linux/delay.h>
#include <linux/gfp.h>
#include <linux/hash.h>
#include <linux/highmem.h>
#include <linux/jiffies.h>
#include <linux/list_bl.h>
#include <linux/mmap_lock.h>
#include <linux/sched/signal.h>
#include <linux/slab.h>

#include "internal.h"

#define FAULT_WAITERS_BITS 10
/* How often a wait for transient references backs off before it sleeps for whole jiffies. */
#define FAULT_SHORT_SLEEPS 16
/* The longest such waits. Another task that splits keeps its reference until it has the lock. */
#define FAULT_INSTALL_JIFFIES HZ
#define FAULT_SPLIT_JIFFIES (HZ / 50)

struct fault_task {
	struct kpi_fault fault;
	struct page *page;
	struct hlist_bl_node waiting;
};

/*
 * The tasks that have unlocked their device page and still have its reference, hashed by the page.
 * A task is added and removed with the page locked, so the lock's holder sees a stable number.
 */
static struct hlist_bl_head fault_waiters[1 << FAULT_WAITERS_BITS];

static struct hlist_bl_head *fault_bucket(const struct page *page)
{
	return &fault_waiters[hash_ptr(page, FAULT_WAITERS_BITS)];
}

static void fault_add_waiter(struct fault_task *task)
{
	struct hlist_bl_head *bucket = fault_bucket(task->page);

	hlist_bl_lock(bucket);
	hlist_bl_add_head(&task->waiting, bucket);
	hlist_bl_unlock(bucket);
}

static void fault_remove_waiter(struct fault_task *task)
{
	struct hlist_bl_head *bucket = fault_bucket(task->page);

	hlist_bl_lock(bucket);
	hlist_bl_del(&task->waiting);
	hlist_bl_unlock(bucket);
}

static int fault_count_waiters(const struct page *page)
{
	struct hlist_bl_head *bucket = fault_bucket(page);
	struct hlist_bl_node *node;
	struct fault_task *task;
	int count = 0;

	hlist_bl_lock(bucket);
	hlist_bl_for_each_entry(task, node, bucket, waiting)
		count += task->page == page;
	hlist_bl_unlock(bucket);
	return count;
}

/* Returns the arguments for migrating only the faulting page. */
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
 * Turns the PMD mapping of a huge device page into PTE mappings.
 *
 * migrate_vma_setup() can split the faulting folio only if it is PTE-mapped. For a PMD it takes a
 * reference in addition to the fault's, which makes split_folio() fail. Modules cannot split a PMD
 * directly, so this function starts a migration that is bound to fail.
 *
 * Given a compound source and an order-0 destination, migrate_vma_pages() splits first the PMD and
 * then the folio. The extra reference taken here ensures that the second step fails, so that
 * `dummy`, which is uninitialized, is never mapped. migrate_vma_finalize() then remaps the device
 * page with PTEs.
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
		/* A concurrent MADV_DONTNEED may have left a hole, which must not be filled. */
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

/* Returns false if out of memory. */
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

/* A transient reference is usually gone within microseconds, so a jiffy would be too long. */
void kpi_fault_backoff(void)
{
	usleep_range(50, 100);
}

bool kpi_fault_is_dying(void)
{
	return fatal_signal_pending(current) || current->flags & (PF_EXITING | PF_DUMPCORE);
}

/*
 * Waits up to `timeout` jiffies until only the mappings, this fault and `waiters` refer to the
 * locked device page. A task that leaves the handler unlocks the page before it drops its
 * reference, and in between wakes all tasks that wait for the lock. No fault takes a reference
 * while the page stays locked, whereas each repeated access could leave another such task behind.
 */
static void fault_drain_references(const struct vm_fault *vmf, int waiters, unsigned long timeout)
{
	struct folio *folio = page_folio(vmf->page);
	unsigned long end = jiffies + timeout;
	int sleeps = 0;

	if (vmf->flags & FAULT_FLAG_RETRY_NOWAIT)
		return;
	while (folio_ref_count(folio) > folio_mapcount(folio) + 1 + waiters) {
		if (fatal_signal_pending(current) || time_after(jiffies, end))
			return;
		if (sleeps++ < FAULT_SHORT_SLEEPS)
			kpi_fault_backoff();
		else
			kpi_fault_sleep_tick();
	}
}

/*
 * Faults are served one page at a time, so a huge device page is split and the access repeated.
 * migrate_vma_setup() splits the folio as a side effect; nothing is migrated.
 *
 * Only a dying task gets VM_FAULT_OOM. If the kernel made the access, for rseq or a signal frame,
 * that result would kill the process.
 */
static vm_fault_t fault_split_folio(struct vm_fault *vmf)
{
	unsigned long src = 0, dst = 0;
	struct migrate_vma args = fault_args(vmf, &src, &dst);

	fault_drain_references(vmf, 0, FAULT_SPLIT_JIFFIES);
	/* do_huge_pmd_device_private() sets vmf->pte to NULL. */
	if (!vmf->pte && !fault_split_pmd(vmf) && kpi_fault_is_dying())
		return VM_FAULT_OOM;
	if (!migrate_vma_setup(&args)) {
		migrate_vma_pages(&args);
		migrate_vma_finalize(&args);
	}
	/* A transient reference prevented the split. */
	if (folio_test_large(page_folio(vmf->page)))
		kpi_fault_backoff();
	return 0;
}

struct page *kpi_fault_alloc_page(const struct kpi_fault *fault)
{
	const struct vm_fault *vmf = fault->vmf;
	gfp_t gfp = GFP_HIGHUSER_MOVABLE | __GFP_NOWARN;

	/*
	 * A retry may reclaim, because the pages that were evicted after the first attempt may be
	 * on a NUMA node that the VMA's policy excludes.
	 */
	if (fault->nowait || !(vmf->flags & FAULT_FLAG_TRIED))
		gfp &= ~__GFP_DIRECT_RECLAIM;
	return alloc_page_vma(gfp, vmf->vma, vmf->address);
}

static int fault_migrate(struct vm_fault *vmf, struct page *page)
{
	unsigned long src = 0, dst = 0;
	struct migrate_vma args = fault_args(vmf, &src, &dst);
	int result = KPI_INSTALL_BUSY;

	if (migrate_vma_setup(&args))
		return KPI_INSTALL_STALE;
	/* The page may have been discarded since the fault. The hole must then read as zeros. */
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
		/*
		 * Consume the caller's reference. migrate_vma_finalize() drops the one taken above.
		 */
		put_page(page);
	}
	migrate_vma_finalize(&args);
	return result;
}

int kpi_fault_install(const struct kpi_fault *fault, struct page *page)
{
	struct vm_fault *vmf = fault->vmf;
	struct folio *folio = page_folio(vmf->page);
	int waiters = fault_count_waiters(vmf->page);
	int result;

	fault_drain_references(vmf, waiters, FAULT_INSTALL_JIFFIES);
	/*
	 * The waiters cannot drop their references without the page lock, which migration leaves
	 * with the faulting task. This task's reference keeps the page alive for them meanwhile.
	 */
	folio_ref_sub(folio, waiters);
	result = fault_migrate(vmf, page);
	folio_ref_add(folio, waiters);
	return result;
}

/* Whether the handler may drop the mmap lock and return VM_FAULT_RETRY. */
static bool fault_may_unlock(const struct vm_fault *vmf)
{
	return vmf->flags & FAULT_FLAG_ALLOW_RETRY;
}

void kpi_fault_unlock(struct kpi_fault *fault)
{
	struct vm_fault *vmf = fault->vmf;

	fault->unlocked = 1;
	fault_add_waiter(container_of(fault, struct fault_task, fault));
	unlock_page(vmf->page);
	if (fault_may_unlock(vmf))
		mmap_read_unlock(vmf->vma->vm_mm);
}

static vm_fault_t fault_call_pager(struct vm_fault *vmf)
{
	struct fault_task task = {
		.fault = {
			.tag = holon_pool_tag(vmf->page),
			.addr = vmf->address & PAGE_MASK,
			.mm = (unsigned long)vmf->vma->vm_mm,
			.vmf = vmf,
			.nowait = !!(vmf->flags & FAULT_FLAG_RETRY_NOWAIT),
		},
		.page = vmf->page,
	};
	int rc = kapi_mm_page_fault(&task.fault);

	if (task.fault.unlocked) {
		/* The kernel expects the page locked. Its reference has kept the page alive. */
		lock_page(vmf->page);
		fault_remove_waiter(&task);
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
 * Detects khugepaged, which swaps pages in to collapse them into a THP. It must neither undo
 * evictions nor wait for a peer, and an error only makes it skip the range. Other kernel threads
 * fault on behalf of a process, with kthread_use_mm() or get_user_pages_remote().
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
