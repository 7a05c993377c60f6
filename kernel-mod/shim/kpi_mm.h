/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The interface between Rust and the memory management shims. Included by kpi.h.
 *
 * A page whose data is on another node is represented by a "device page": a MEMORY_DEVICE_PRIVATE
 * page from the module's pool, with no memory behind it. The kernel handles fork, mremap and munmap
 * for it as for any anonymous page, and calls the module when it is accessed or freed. Post-copy
 * inserts device pages into a restored process, and remote swap migrates resident pages to them.
 * Both migrate them to RAM when the data arrives.
 *
 * Every device page has a 64-bit "tag", which tells the Rust code where the data is. The shims do
 * not interpret tags, except that 0 means none. Callers hold no reference to a device page. They
 * remember its PFN ("frame") and its tag, and the tag reveals whether the PFN has been reused.
 *
 * Unless noted otherwise, a function that is given an mm_struct needs an mm_users reference, takes
 * the mmap lock itself and may sleep.
 */
#ifndef HOLON_KPI_MM_H
#define HOLON_KPI_MM_H

struct mm_struct;
struct task_struct;
struct page;

#define KPI_PAGE_SIZE 4096
/* The maximum number of pages in a batch, which is also the size of a huge page. */
#define KPI_MM_BATCH_MAX 512

/* The results of kpi_mm_peek() for one page. */
#define KPI_PEEK_DATA 0 /* the returned page holds the data */
#define KPI_PEEK_ZERO 1 /* the shared zero page, or a stable page of zeros */
#define KPI_PEEK_UNAVAILABLE 2 /* unreadable, or not in an ordinary private mapping */
#define KPI_PEEK_STABLE 3 /* like DATA, but anonymous, and neither KSM nor pinned */
#define KPI_PEEK_PENDING 4 /* being read from a disk or another node; retry later */

/* The arguments of kpi_mm_insert(). */
struct kpi_insert {
	struct mm_struct *mm;
	u64 start;	/* user address, page aligned */
	u64 pages;	/* at most KPI_MM_BATCH_MAX */
	u64 tag_first;	/* page i gets tag_first + i */
	u32 replace;	/* replace existing anonymous pages as well as holes */
	u32 huge;	/* insert one huge page or nothing; needs a full, aligned batch */
	u32 pool_empty;	/* out: the pool ran out before the end of the batch */
	u64 *src, *dst;	/* scratch, KPI_MM_BATCH_MAX entries each */
	u64 *pfn;	/* out: the PFN of device page i, or 0 if it was not inserted */
	u64 allocated;	/* out: device pages allocated, including those freed again */
};

/* The arguments of kpi_mm_swap_in(). */
struct kpi_swap_in {
	u64 pages;	/* at most KPI_MM_BATCH_MAX */
	const u64 *pfn;	/* the device pages to replace */
	const u64 *tag;	/* the expected tag of each */
	struct page **page; /* the replacements; consumed entries are set to NULL */
	u64 *src, *dst;	/* scratch, KPI_MM_BATCH_MAX entries each */
};

/* The arguments of kpi_mm_swap_in_huge() and kpi_mm_split(). */
struct kpi_huge_args {
	u64 pfn;	/* the head of a huge device page */
	u64 tag;	/* its expected tag */
	struct page *page; /* the replacement, for swap-in only; set to NULL if consumed */
	u64 *src, *dst;	/* scratch, KPI_MM_BATCH_MAX entries each */
};

/* The results of kpi_frame_kind(). */
#define KPI_FRAME_SINGLE 0 /* not the head of a huge page */
#define KPI_FRAME_HUGE 1   /* a huge page that is mapped only by PMDs */
#define KPI_FRAME_PTE_MAPPED 2  /* a huge page with at least one PTE mapping */

/* The maximum number of pages in a batch for eviction or fault-around. */
#define KPI_SWAP_MAX 32

/* A batch of pages to evict from one address space, sorted by address. */
struct kpi_evict {
	struct mm_struct *mm;
	u64 pages;	/* at most KPI_SWAP_MAX */
	u64 addr[KPI_SWAP_MAX];
	void *copy[KPI_SWAP_MAX]; /* page-sized buffers, filled by kpi_mm_copy_out() */
	u64 tag[KPI_SWAP_MAX]; /* the tag for device page i, or 0 to skip the page */
	u32 drain;	/* include pages that need lru_add_drain_all() */
	u32 evicted;	/* out: bit i is set if page i was evicted */
	u64 pfn[KPI_SWAP_MAX]; /* out: the device page that replaced it */
	u64 src[KPI_SWAP_MAX], dst[KPI_SWAP_MAX]; /* scratch */
};

/* The result of scanning an aligned range of 2 MiB, with one bit per page. */
#define KPI_REGION_WORDS 8
struct kpi_region {
	u64 start;			/* user address */
	u64 evictable[KPI_REGION_WORDS];
	u64 accessed[KPI_REGION_WORDS];	/* evictable, and accessed since the last scan */
};

/* A process that is eligible for remote swap. */
struct kpi_process {
	struct mm_struct *mm;	/* holds an mmgrab() reference */
	void *pid_ns;		/* holds no reference; only for comparison */
	u32 pid;		/* in the initial PID namespace */
	u32 pad;
};

/* A fault on a device page. Valid for the duration of kapi_mm_page_fault(). */
struct kpi_fault {
	u64 tag;	/* the tag of the device page */
	u64 addr;	/* user address, page aligned */
	u64 mm;		/* the address of the mm_struct, as an identifier */
	void *vmf;	/* struct vm_fault */
	u32 nowait;	/* FAULT_FLAG_RETRY_NOWAIT */
	u32 unlocked;	/* kpi_fault_unlock() was called */
};

/* The results of kpi_fault_install(). */
#define KPI_INSTALL_DONE 0 /* the page is mapped, and the caller's reference is consumed */
#define KPI_INSTALL_STALE 1 /* the address no longer maps the device page */
#define KPI_INSTALL_BUSY 2 /* migration failed, usually because of a transient reference */

/* Pages to install near a faulting address, sorted by address. */
struct kpi_fault_around {
	u64 pages;	/* at most KPI_SWAP_MAX */
	u64 addr[KPI_SWAP_MAX];
	u64 tag[KPI_SWAP_MAX];
	struct page *page[KPI_SWAP_MAX]; /* the replacements; consumed entries are set to NULL */
};

struct kpi_pool_stat {
	u64 chunks;
	u64 pages;
	u64 used;
};

/* The bounds of a VMA and the kind of memory behind it. */
struct kpi_vma_range {
	u64 start, end;	/* user addresses */
	u32 anon;	/* private anonymous memory */
	u32 cow;	/* a private file mapping that may contain COW copies */
	u32 special;	/* shared, DAX, hugetlb or VM_SPECIAL */
	u32 pad;
};

/* The pages of a range that match a query. */
struct kpi_page_bitmap {
	u64 bits[KPI_MM_BATCH_MAX / 64]; /* one bit per page */
	u64 huge;	/* the number of matching pages that are PMD-mapped */
};

/* A range of consecutive pages. */
struct kpi_run {
	u64 start;	/* user address */
	u64 pages;
};

/* --- the pool of device pages (mm/pool.c, mm/pool_chunk.c) --- */
/* Adds a chunk that represents `bytes` of memory, a multiple of 2 MiB. May sleep. */
int kpi_pool_grow(u64 bytes);
void kpi_pool_stat(struct kpi_pool_stat *out);
/* Frees all chunks, or returns -EBUSY if a page is in use. Must not race with other pool calls. */
int kpi_pool_exit(void);
/* Returns the current tag of a PFN, or 0 if it is free or outside the pool. */
u64 kpi_frame_tag(u64 pfn);
/* Returns a KPI_FRAME_* value. This is only a hint, as the page is not locked. */
u32 kpi_frame_kind(u64 pfn);

/* --- inserting device pages (mm/insert.c) --- */
/*
 * Inserts device pages from in->start on, and stops at the end of that VMA. Returns the number of
 * valid entries in in->pfn, -EINVAL if the range cannot hold device pages, or -EINTR on a fatal
 * signal.
 */
long kpi_mm_insert(struct kpi_insert *in);
/* Whether a private file mapping can hold device pages. */
bool kpi_mm_has_file_device_pages(void);
/* Must return true before huge pages are inserted. Fails unless `mm` is current->mm. */
bool kpi_mm_prepare_huge(struct mm_struct *mm);
/*
 * Breaks COW in a range of a private file mapping, because migrate_vma cannot fill holes there. The
 * new pages may be zero-filled instead of copied, so the caller must replace them, even if the call
 * fails partway. Only for a process that is being restored. Returns `pages` or -errno.
 */
long kpi_mm_unshare(struct mm_struct *mm, u64 start, u64 pages);

/* --- swap-in without a fault (mm/swap_in.c) --- */
/* Replaces order-0 device pages in all their mappings. Returns the number replaced, or -errno. */
long kpi_mm_swap_in(struct kpi_swap_in *batch);
/*
 * Replaces a huge device page. Returns 1 on success, 0 if it could not be migrated, 2 if the
 * caller's is not the only reference to huge->page, or -errno.
 */
int kpi_mm_swap_in_huge(struct kpi_huge_args *huge);
/*
 * Splits a huge device page through its mappings in `mm`. Returns 0 if it is no longer huge
 * afterwards, and -EAGAIN if the mmap lock is contended. Returns -ENOENT if the PFN and tag name no
 * huge page, or if it could not be split, for example because `mm` does not map it.
 */
int kpi_mm_split(struct mm_struct *mm, struct kpi_huge_args *huge);

/* --- eviction (mm/evict.c, mm/evict_scan.c, mm/evict_tasks.c, mm/compress.c) --- */
/*
 * The first pass of eviction: copies the evictable pages of the batch without unmapping them.
 * Returns a mask of the copied pages, or -EAGAIN if the mmap lock is contended.
 */
long kpi_mm_copy_out(struct kpi_evict *batch);
/*
 * The second pass: migrates to device pages those pages whose accessed bit is clear and that still
 * equal their copies. Returns -EAGAIN if the mmap lock is contended.
 *
 * After a return of 0, the same task must call kpi_mm_evict_end(). Until then it holds the mmap
 * read lock and the page locks, and the PTEs are migration entries. The caller can therefore record
 * the result before any of the evicted pages is faulted on or freed.
 */
int kpi_mm_evict_begin(struct kpi_evict *batch);
void kpi_mm_evict_end(struct kpi_evict *batch);

/* The size in bytes of the compressor's workspace, which must be aligned like a u64. */
#define KPI_LZ4_WORKSPACE_LEN 16416

/* Returns the compressed length, or 0 if it would exceed `len` or the kernel lacks LZ4. */
size_t kpi_page_compress(const u8 *page, u8 *out, size_t len, void *workspace);
/* Returns false unless the data decompresses to exactly one page. */
bool kpi_page_decompress(const u8 *data, size_t len, u8 *page);

/*
 * Reports up to `max` regions with evictable pages, from `start` on, and clears the accessed bits
 * of those pages. Returns the number of regions, or -EAGAIN if the mmap lock is contended. Sets
 * *next to the address at which to resume, or to ~0 at the end of the address space.
 */
long kpi_mm_scan_regions(struct mm_struct *mm, u64 start, struct kpi_region *out, u64 max,
			 u64 *next);

struct kpi_mm_owner {
	u32 pid; /* in the initial PID namespace */
	u32 job, job_pid; /* both 0 outside jobs */
	bool is_current;
	bool is_child_of_init; /* of its job's init */
	u8 comm[16];
};

/* Describes a process that uses this address space. Leaves `out` unchanged if there is none. */
void kpi_mm_find_owner(u64 mm, struct kpi_mm_owner *out);
/* Fills `out` and returns true if the pages of the task's process may be swapped out. */
bool kpi_process_get(struct task_struct *task, struct kpi_process *out);
/* Lists up to `max` processes for which kpi_process_get() succeeds, and returns their number. */
long kpi_processes(struct kpi_process *out, u64 max);

/* --- out of memory (mm/oom.c) --- */
/* Registers an OOM notifier that calls kapi_mm_oom(). Unregistering waits for running calls. */
int kpi_oom_register(void);
void kpi_oom_unregister(void);
/* Whether an exited process still has its memory, because of a pin by kpi_mm_try_get(). */
bool kpi_oom_is_exit_pending(void);
void kpi_oom_clear_pins(void); /* at unload */

/* --- reading pages, and references to an mm_struct (mm/read_pages.c, mm/oom.c) --- */
/*
 * Looks up pages without waiting for I/O, and stores a KPI_PEEK_* value in each kind[i]. For DATA
 * and STABLE, the caller receives a reference to page[i]. Returns 0, or -EINTR on a fatal signal.
 */
int kpi_mm_peek(struct mm_struct *mm, u64 start, u64 pages,
		struct page **page, u8 *kind);
void kpi_mm_get(struct mm_struct *mm);
void kpi_mm_put(struct mm_struct *mm); /* may sleep */
void kpi_mm_put_async(struct mm_struct *mm); /* undoes kpi_mm_try_get(); does not sleep */
/* mmgrab(), mmdrop() and mmget_not_zero(). An mm_count reference is enough for these. */
void kpi_mm_grab(struct mm_struct *mm);
void kpi_mm_drop(struct mm_struct *mm);
bool kpi_mm_try_get(struct mm_struct *mm);
struct mm_struct *kpi_mm_current(void);

/* --- faults (mm/page_fault.c) --- */
/*
 * Allocates a page under the VMA's NUMA policy, or returns NULL. Enters direct reclaim only if the
 * fault is a retry and may wait.
 */
struct page *kpi_fault_alloc_page(const struct kpi_fault *fault);
/* Replaces the faulting device page with `page`. Returns a KPI_INSTALL_* value. */
int kpi_fault_install(const struct kpi_fault *fault, struct page *page);
/*
 * Unlocks the device page, and drops the mmap lock if the fault has FAULT_FLAG_ALLOW_RETRY. The
 * fault must not be passed to any function afterwards. Not allowed if fault->nowait is set, because
 * the kernel then assumes that the mmap lock is still held.
 */
void kpi_fault_unlock(struct kpi_fault *fault);
/* Sleeps killably for one jiffy. */
void kpi_fault_sleep_tick(void);
/* Sleeps for 50 to 100 microseconds, so that other tasks can drop their page references. */
void kpi_fault_backoff(void);
/* Whether the current task has a fatal signal pending, is exiting or is dumping core. */
bool kpi_fault_is_dying(void);

/* --- fault-around (mm/fault_around.c) --- */
/*
 * Reads the tags at up to KPI_SWAP_MAX addresses. The tag is 0 for an address that is outside the
 * faulting VMA or has no PTE for a device page.
 */
void kpi_fault_tags(const struct kpi_fault *fault, const u64 *addr, u64 *tag, u64 count);
/*
 * Reads the present and accessed bits of up to KPI_SWAP_MAX PTEs in the faulting address space,
 * without clearing them. Bit i of each mask describes addr[i].
 */
void kpi_fault_accessed(const struct kpi_fault *fault, const u64 *addr, u64 count, u32 *present,
			u32 *accessed);
/*
 * Replaces device pages in the faulting VMA, provided that they have the expected tags. Returns the
 * number replaced, or -EINVAL if the batch is too large.
 */
long kpi_fault_install_around(const struct kpi_fault *fault, struct kpi_fault_around *around);

/* --- pages (mm/page.c) --- */
/* Does not enter direct reclaim. */
struct page *kpi_page_alloc_nowait(void);
struct page *kpi_page_alloc(void);
/* Allocates an unmovable page with __GFP_NORETRY, which never invokes the OOM killer. */
struct page *kpi_page_alloc_noretry(void);
/* Returns the head of a new huge page, or NULL if light reclaim and compaction yield none. */
struct page *kpi_page_alloc_huge(void);
/* Returns a subpage of a huge page, and takes a reference to the folio. */
struct page *kpi_page_get_subpage(struct page *page, u64 index);
void kpi_page_get(struct page *page);
void kpi_page_put(struct page *page);
void *kpi_page_addr(struct page *page);
void kpi_page_zero(struct page *page);
u64 kpi_page_frame(struct page *page);
/* Whether the page is anonymous, and probably mapped by several address spaces. */
bool kpi_page_is_shared(struct page *page);
/* The SipHash of one page of data. */
u64 kpi_page_digest(const u8 *data, u64 key0, u64 key1);
/* Allocates a page that counts as reclaimable. Works in any context, and uses no reserves. */
struct page *kpi_cache_page_alloc(void);
void kpi_cache_page_free(struct page *page);

/* --- page table queries (mm/pagemap.c) --- */
/* Describes the first VMA that ends above `addr`. Returns 1, 0 if there is none, or -EINTR. */
int kpi_mm_find_vma(struct mm_struct *mm, u64 addr, struct kpi_vma_range *out);
/*
 * Reports up to `max` runs in [start, end) whose PMD entries are not empty, within the VMA that
 * contains `start`. Returns their number or -EINTR, and sets *next to the address at which the walk
 * stopped, or to `end` if `start` is unmapped.
 */
long kpi_mm_populated(struct mm_struct *mm, u64 start, u64 end,
		      struct kpi_run *out, u64 max, u64 *next);
/* Finds the anonymous pages, resident or not, in a range of up to KPI_MM_BATCH_MAX pages. */
int kpi_mm_anon_pages(struct mm_struct *mm, u64 start, u64 pages, struct kpi_page_bitmap *out);
/* Likewise for page cache pages that are mapped by PTEs. */
int kpi_mm_file_pages(struct mm_struct *mm, u64 start, u64 pages, struct kpi_page_bitmap *out);
/*
 * Likewise for anonymous pages whose accessed bit is set, which `clear` resets without a TLB flush.
 * PMD-mapped pages are only counted.
 */
int kpi_mm_accessed(struct mm_struct *mm, u64 start, u64 pages, bool clear,
		    struct kpi_page_bitmap *out);
/* Maps the anonymous huge page at `addr`, if there is one, with PTEs. */
void kpi_mm_split_pmd(struct mm_struct *mm, u64 addr);
/* Takes the read faults of a range of the caller's memory, up to the first that fails. */
void kpi_mm_prefault(u64 start, u64 len);
/* Stores the tag of each device page in the range, and 0 for all other pages. */
int kpi_mm_tags(struct mm_struct *mm, u64 start, u64 pages, u64 *tag);

/* --- callbacks into Rust (kapi/src/mm/page.rs, kapi/src/mm/evict.rs) --- */
/*
 * Handles a fault on a device page: installs the data, or unlocks the fault and waits for it.
 * Returns 0 to repeat the access, -EAGAIN if a nowait fault would have to wait, or -ENOMEM if a
 * dying task finds no memory. Any other error, such as -EIO for a lost page or -EINTR for a fatal
 * signal, becomes VM_FAULT_SIGBUS. The result is ignored if the mmap lock was dropped, since the
 * fault must then be retried. May sleep.
 */
int kapi_mm_page_fault(struct kpi_fault *fault);
/* Returns the number of pages freed. A nonzero result averts the OOM kill. May sleep. */
u64 kapi_mm_oom(void);
/* Reports that the device pages with tags [tag, tag + pages) were freed. Must not sleep. */
void kapi_mm_pages_freed(u64 tag, u64 pages);

#endif
