/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The seam for memory that lives on another node: a pool of pages that the
 * processor cannot reach, putting such pages where a process expects its own,
 * bringing them back, and reading the pages of a process that has left.
 *
 * A page of the pool carries a tag: what to ask for, and whom.  The shim keeps
 * it and hands it back; only the callers above know what it means.  Tag 0 is
 * "no page".
 *
 * Included by kpi.h, which has the integer types.
 */
#ifndef HOLON_KPI_MM_H
#define HOLON_KPI_MM_H

struct mm_struct;
struct task_struct;
struct page;

#define KPI_PAGE_SIZE 4096
/* Most pages in one call to insert, bring back or peek. */
#define KPI_MM_BATCH_MAX 512

/* What a page of a process that has left turned out to be. */
#define KPI_PEEK_DATA 0 /* its content is in the page returned */
#define KPI_PEEK_ZERO 1 /* never written: reads as zeros */
#define KPI_PEEK_UNAVAILABLE 2 /* not to be had, or not anonymous memory */
#define KPI_PEEK_STABLE 3 /* as DATA; while referenced, only its own process's tasks change it */
#define KPI_PEEK_PENDING 4 /* elsewhere, or on a disk: it is on its way */

/* One batch of pages to put into a process. */
struct kpi_insert {
	struct mm_struct *mm;
	u64 start;	/* user address, page aligned */
	u64 pages;	/* at most KPI_MM_BATCH_MAX */
	u64 tag_first;	/* page i gets tag_first + i */
	u32 replace;	/* also where a private page is already */
	u32 huge;	/* as one huge page, or not at all: KPI_MM_BATCH_MAX pages, aligned */
	u32 pool_empty;	/* out: the pool ran empty, the rest was not tried */
	u64 *src, *dst;	/* scratch, KPI_MM_BATCH_MAX entries each */
	u64 *pfn;	/* out: pool frame of page i, 0 if it did not go in */
	u64 allocated;	/* out: pages taken out of the pool, each in place or given up */
};

/* One batch of pool pages to replace by real ones. */
struct kpi_swap_in {
	u64 pages;	/* at most KPI_MM_BATCH_MAX */
	const u64 *pfn;	/* pool frames */
	const u64 *tag;	/* what each frame must still be */
	struct page **page; /* filled pages; taken (NULL) where used */
	u64 *src, *dst;	/* scratch, KPI_MM_BATCH_MAX entries each */
};

/* A huge page of the pool, and an ordinary one for it. */
struct kpi_huge_args {
	u64 pfn;	/* of its first frame */
	u64 tag;	/* what that must still be */
	struct page *page; /* the first of a filled huge page; taken (NULL) if used */
	u64 *src, *dst;	/* scratch, KPI_MM_BATCH_MAX entries each */
};

/* What a frame of the pool is the first of. */
#define KPI_FRAME_SINGLE 0 /* a page */
#define KPI_FRAME_HUGE 1   /* a huge page, whole wherever it is mapped */
#define KPI_FRAME_PTE_MAPPED 2  /* a huge page of which parts are mapped */

/* Most pages in one batch that goes out. */
#define KPI_SWAP_MAX 32

/* One batch of a process's pages that goes out, in ascending addresses. */
struct kpi_evict {
	struct mm_struct *mm;
	u64 pages;	/* at most KPI_SWAP_MAX */
	u64 addr[KPI_SWAP_MAX];
	void *copy[KPI_SWAP_MAX]; /* each a whole page: the content as it was looked at */
	u64 tag[KPI_SWAP_MAX]; /* what page i is to carry; 0: it is not to go */
	u32 drain;	/* also what each processor has to let go of first */
	u32 evicted;	/* out: one bit per page that a pool page has replaced */
	u64 pfn[KPI_SWAP_MAX]; /* out: the frame of that */
	u64 src[KPI_SWAP_MAX], dst[KPI_SWAP_MAX]; /* scratch */
};

/* What is in 2 MiB of an address space: a bit per page. */
#define KPI_REGION_WORDS 8
struct kpi_region {
	u64 start;			/* user address */
	u64 evictable[KPI_REGION_WORDS];	/* may go out */
	u64 accessed[KPI_REGION_WORDS];	/* of these: since the last call */
};

/* A process whose pages may go out. */
struct kpi_process {
	struct mm_struct *mm;	/* grabbed */
	void *pid_ns;		/* to be compared, no more */
	u32 pid;		/* in the first pid namespace */
	u32 pad;
};

/* A fault on a page of the pool, while it is being answered. */
struct kpi_fault {
	u64 tag;	/* what the page carries */
	u64 addr;	/* user address */
	u64 mm;		/* a number of the address space */
	void *vmf;	/* the shim's */
	u32 nowait;	/* the task must not wait: the access is tried again later */
	u32 unlocked;	/* kpi_fault_unlock() was called */
};

/* What came of putting a page in. */
#define KPI_INSTALL_DONE 0 /* it is in place; its reference is used up */
#define KPI_INSTALL_STALE 1 /* the pool's page is not there any more */
#define KPI_INSTALL_BUSY 2 /* somebody refers to the pool's page, for a moment */

/* Fault-around: pages beside one that was faulted on, in ascending addresses. */
struct kpi_fault_around {
	u64 pages;	/* at most KPI_SWAP_MAX */
	u64 addr[KPI_SWAP_MAX];
	u64 tag[KPI_SWAP_MAX];
	struct page *page[KPI_SWAP_MAX]; /* filled */
};

/* What the pool holds. */
struct kpi_pool_stat {
	u64 chunks;
	u64 pages;
	u64 used;
};

/* A mapping, as far as this seam needs to know. */
struct kpi_vma_range {
	u64 start, end;	/* user addresses */
	u32 anon;	/* plain anonymous memory */
	u32 cow;	/* private file memory that may hold written pages */
	u32 special;	/* neither is possible here (device, shared, huge) */
	u32 pad;
};

/* What is in a part of an address space. */
struct kpi_page_bitmap {
	u64 bits[KPI_MM_BATCH_MAX / 64]; /* one per page: an anonymous page is there */
	u64 huge;	/* how many of these are of huge pages */
};

/* A run of pages. */
struct kpi_run {
	u64 start;	/* user address */
	u64 pages;
};

/* --- pool (mm/pool.c, mm/pool_chunk.c) --- */
/* Adds a chunk of `bytes` (a multiple of 2 MiB).  May sleep. */
int kpi_pool_grow(u64 bytes);
void kpi_pool_stat(struct kpi_pool_stat *out);
/* Gives all chunks back; -EBUSY while a page is in use. */
int kpi_pool_exit(void);
/* What a frame of the pool carries now; 0 if nothing, or not a frame of the pool. */
u64 kpi_frame_tag(u64 pfn);
/* KPI_FRAME_...: as it seems now. */
u32 kpi_frame_kind(u64 pfn);

/* --- putting pages in (mm/insert.c) --- */
/*
 * Works on the mapping at in->start and stops at its end.  Returns how many
 * pages it looked at (pfn[] says which went in), or -errno: -EINVAL where no
 * such page can live, -EINTR when killed.
 */
long kpi_mm_insert(struct kpi_insert *in);
/* Whether huge pages may be inserted: into the caller's own, if the kernel gives it one. */
bool kpi_mm_prepare_huge(struct mm_struct *mm);
/*
 * Gives a range of a private file mapping its own pages, in a process that is being restored. They
 * may be zero-filled, so the caller must replace them, even if only some could be created.
 */
long kpi_mm_unshare(struct mm_struct *mm, u64 start, u64 pages);

/* --- bringing pages back (mm/swap_in.c) --- */
/* Returns how many pages were replaced, or -errno. */
long kpi_mm_swap_in(struct kpi_swap_in *batch);
/*
 * As kpi_mm_swap_in(), of a huge page: 1 if it was replaced, 0 if not, 2 if there
 * are other references to the ordinary one.
 */
int kpi_mm_swap_in_huge(struct kpi_huge_args *huge);
/*
 * Takes a huge page of the pool apart that is mapped here, so that its pages can
 * be replaced one by one.  0 if it was tried, -ENOENT if it is not here, -EAGAIN
 * if the address space is being changed.
 */
int kpi_mm_split(struct mm_struct *mm, struct kpi_huge_args *huge);

/* --- pages that go out (mm/evict.c, mm/evict_scan.c) --- */
/*
 * Copies pages as they are now, while their process runs.  One bit for each
 * that was copied: an anonymous page of the process's own that nobody holds.
 * -EAGAIN if the address space is being changed.
 */
long kpi_mm_copy_out(struct kpi_evict *batch);
/*
 * Takes the pages away from their process that still are what was copied and
 * were not touched since.  With 0 the address space is locked
 * until kpi_mm_evict_end(), and nobody can have seen the pool's pages before.
 * -EAGAIN as above.
 */
int kpi_mm_evict_begin(struct kpi_evict *batch);
void kpi_mm_evict_end(struct kpi_evict *batch);

/* What packing needs to work with, in bytes; aligned as a u64. */
#define KPI_LZ4_WORKSPACE_LEN 16416

/* Packs a page into at most len bytes: how many it took; 0 if they are too few. */
size_t kpi_page_compress(const u8 *page, u8 *out, size_t len, void *workspace);
/* Makes the page again; false if that is not what the bytes are. */
bool kpi_page_decompress(const u8 *data, size_t len, u8 *page);

/*
 * Looks at up to `max` pieces of 2 MiB, aligned, from `start` on that have pages,
 * and forgets who was touched.  Returns how many; *next is where to go on, ~0 at
 * the end.  -EAGAIN as above.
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

/* Describes the process that has this address space, or leaves `out` as it is if none has. */
void kpi_mm_find_owner(u64 mm, struct kpi_mm_owner *out);
/* Fills `out` and returns true if the pages of the task's process may be swapped out. */
bool kpi_process_get(struct task_struct *task, struct kpi_process *out);
/* The processes of this machine, `max` at most: how many. */
long kpi_processes(struct kpi_process *out, u64 max);

/* --- out of memory (mm/oom.c) --- */
/* From here to the end kapi_mm_oom() is called before a process is killed for memory. */
int kpi_oom_register(void);
void kpi_oom_unregister(void);
/* Whether an exited process still has its memory, because of a pin by kpi_mm_try_get(). */
bool kpi_oom_is_exit_pending(void);
void kpi_oom_clear_pins(void); /* at unload */

/* --- reading the memory of a process that has left (mm/read_pages.c) --- */
/*
 * Takes a reference on each page found: page[i] with KPI_PEEK_DATA or _STILL in what[i].
 * Waits for none.  Returns 0, or -errno if none could be looked at.
 */
int kpi_mm_peek(struct mm_struct *mm, u64 start, u64 pages,
		struct page **page, u8 *kind);
void kpi_mm_get(struct mm_struct *mm);
void kpi_mm_put(struct mm_struct *mm); /* may sleep */
void kpi_mm_put_async(struct mm_struct *mm); /* its mappings go elsewhere, not here */
/* Keeps the structure only, not the mappings; kpi_mm_try_get() fails when these are gone. */
void kpi_mm_grab(struct mm_struct *mm);
void kpi_mm_drop(struct mm_struct *mm);
bool kpi_mm_try_get(struct mm_struct *mm);
struct mm_struct *kpi_mm_current(void);

/* --- faults (mm/page_fault.c) --- */
/* A page for the content: at the access's first try NULL unless there is one at once. */
struct page *kpi_fault_alloc_page(const struct kpi_fault *fault);
/* Has a filled page take the place of the pool's: KPI_PUT_... */
int kpi_fault_install(const struct kpi_fault *fault, struct page *page);
/*
 * Lets go of the page's lock, and of the address space's where the kernel locks it
 * anew for another try.  From then on nothing else may be asked about the fault.
 */
void kpi_fault_unlock(struct kpi_fault *fault);
/* Sleeps for a moment, but for who is to die. */
void kpi_fault_sleep_tick(void);
/* Sleeps for some microseconds: others are to let go of the page. */
void kpi_fault_backoff(void);
/* Whether the calling task ends, and must not wait for memory. */
bool kpi_fault_is_dying(void);

/* --- fault-around: pages beside one that was faulted on (mm/fault_around.c) --- */
/* What the pages of the pool at other addresses of the same mapping carry; 0: there is none. */
void kpi_fault_tags(const struct kpi_fault *fault, const u64 *addr, u64 *tag, u64 count);
/*
 * Of pages of this address space, at most KPI_SWAP_MAX: one bit for each that
 * is here, and one for each of these that was touched since it was put in.
 */
void kpi_fault_accessed(const struct kpi_fault *fault, const u64 *addr, u64 count, u32 *present,
			u32 *accessed);
/*
 * Puts filled pages where pages of the pool with these tags are, in the mapping
 * of the fault.  Gives how many; those are NULL in `page` then.
 */
long kpi_fault_install_around(const struct kpi_fault *fault, struct kpi_fault_around *around);

/* --- pages (mm/page.c) --- */
/* NULL unless there is memory at once. */
struct page *kpi_page_alloc_nowait(void);
struct page *kpi_page_alloc(void);
/* Memory that nothing hangs on: others' is not paged out hard for it. */
struct page *kpi_page_alloc_noretry(void);
/* The first of a huge page's pages: NULL unless there is a whole one without much ado. */
struct page *kpi_page_alloc_huge(void);
/* One of its pages, with a reference. */
struct page *kpi_page_get_subpage(struct page *page, u64 index);
void kpi_page_get(struct page *page);
void kpi_page_put(struct page *page);
void *kpi_page_addr(struct page *page);
void kpi_page_zero(struct page *page);

/* --- where a process has pages (mm/pagemap.c) --- */
/* The first mapping that ends above addr: 1, or 0 if there is none. */
int kpi_mm_find_vma(struct mm_struct *mm, u64 addr, struct kpi_vma_range *out);
/*
 * Runs within [start, end) whose page tables are not empty, `max` at most.
 * Returns their number; *next is where to go on (== end when done).
 */
long kpi_mm_populated(struct mm_struct *mm, u64 start, u64 end,
		      struct kpi_run *out, u64 max, u64 *next);
/* At most KPI_MM_BATCH_MAX pages. */
int kpi_mm_anon_pages(struct mm_struct *mm, u64 start, u64 pages, struct kpi_page_bitmap *out);
/* Likewise for the pages of files. */
int kpi_mm_file_pages(struct mm_struct *mm, u64 start, u64 pages, struct kpi_page_bitmap *out);
/* For each page the tag of the page of the pool that stands there, or 0. */
int kpi_mm_tags(struct mm_struct *mm, u64 start, u64 pages, u64 *tag);
/* Nonzero if some of its pages are in swap. */
int kpi_mm_swapped(struct mm_struct *mm);

/* --- called by the shim (kapi/src/mm/page.rs, rswap.rs) --- */
/*
 * A process needs this page now: puts it in, or lets go and has it come.  0: the
 * access is to be tried again.  Else -errno: the page is lost (-EIO), the task is to
 * die (-EINTR), it ends and there is no memory (-ENOMEM), or the page is on its way
 * and the task must not wait (-EAGAIN).  May sleep.
 */
int kapi_mm_page_fault(struct kpi_fault *fault);
/* How many pages were made free; with none a process is killed.  May sleep. */
u64 kapi_mm_oom(void);
/* Pages of the pool were given up by their last user, page i with tag + i.  Must not sleep. */
void kapi_mm_pages_freed(u64 tag, u64 pages);

#endif
