// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Makes the pool's chunks and takes them down. */
#include <linux/ioport.h>
#include <linux/sched/mm.h>
#include <linux/slab.h>

#include "pool.h"
#include "internal.h"

static void chunk_free(struct holon_chunk *chunk)
{
	if (chunk->res)
		release_mem_region(chunk->res->start, resource_size(chunk->res));
	kvfree(chunk->tags);
	kvfree(chunk->map);
	kfree(chunk);
}

/*
 * Nobody is to be killed for a chunk.  But without one no more pages can go or arrive, so it may
 * have some of what is kept back from others.
 */
#define CHUNK_GFP (GFP_KERNEL | __GFP_HIGH | __GFP_RETRY_MAYFAIL | __GFP_NOWARN)
/* For page tables, and for what the kernel notes of a range besides. */
#define CHUNK_EXTRA_PAGES 16

static struct holon_chunk *chunk_alloc(u64 bytes)
{
	struct holon_chunk *chunk = kzalloc(sizeof(*chunk), CHUNK_GFP);
	unsigned int noreclaim_flags;

	if (!chunk)
		return NULL;
	chunk->pages = bytes >> PAGE_SHIFT;
	chunk->map = kvzalloc(BITS_TO_LONGS(chunk->pages) * sizeof(long), CHUNK_GFP);
	chunk->tags = kvcalloc(chunk->pages, sizeof(*chunk->tags), CHUNK_GFP);
	/* The little that this takes is not to be had by a kill either. */
	noreclaim_flags = memalloc_noreclaim_save();
	chunk->res = request_free_mem_region(&iomem_resource, bytes, "holon");
	memalloc_noreclaim_restore(noreclaim_flags);
	if (IS_ERR(chunk->res))
		chunk->res = NULL;
	if (chunk->map && chunk->tags && chunk->res)
		return chunk;
	chunk_free(chunk);
	return NULL;
}

/*
 * Is there memory for the chunk's struct pages?  memremap_pages() warns, as of a bug, when
 * there is none: so it is allocated here first, and let go for it.  It wants them in one
 * piece, and complains once if it can't have that.
 */
static bool chunk_probe_memory(const struct holon_chunk *chunk)
{
	u64 count = PFN_UP(chunk->pages * sizeof(struct page)) + CHUNK_EXTRA_PAGES;
	struct page *huge, *page, *next;
	LIST_HEAD(allocated);

	huge = alloc_pages(GFP_KERNEL | __GFP_NORETRY | __GFP_NOWARN, HOLON_HUGE_ORDER);
	for (count -= huge ? min(count, HOLON_HUGE_NR) : 0; count; count--) {
		page = alloc_page(CHUNK_GFP);
		if (!page)
			break;
		list_add(&page->lru, &allocated);
		cond_resched();
	}
	list_for_each_entry_safe(page, next, &allocated, lru)
		__free_page(page);
	if (huge)
		__free_pages(huge, HOLON_HUGE_ORDER);
	return !count;
}

static int chunk_map(struct holon_chunk *chunk)
{
	struct dev_pagemap *pgmap = &chunk->pgmap;
	void *addr;

	pgmap->type = MEMORY_DEVICE_PRIVATE;
	pgmap->range.start = chunk->res->start;
	pgmap->range.end = chunk->res->end;
	pgmap->nr_range = 1;
	pgmap->ops = &holon_pool_ops;
	pgmap->owner = holon_pool_owner();
	chunk->first = chunk->res->start >> PAGE_SHIFT;
	addr = memremap_pages(pgmap, numa_node_id());
	return PTR_ERR_OR_ZERO(addr);
}

int kpi_pool_grow(u64 bytes)
{
	struct holon_chunk *chunk = chunk_alloc(bytes);
	unsigned int noreclaim_flags;
	int err = -ENOMEM;

	if (!chunk)
		return err;
	if (chunk_probe_memory(chunk)) {
		/* If others took it meanwhile, it comes from the reserves, which kswapd fills. */
		noreclaim_flags = memalloc_noreclaim_save();
		err = chunk_map(chunk);
		if (!err && holon_pool_add(chunk)) {
			memunmap_pages(&chunk->pgmap);
			err = -ENOMEM;
		}
		memalloc_noreclaim_restore(noreclaim_flags);
	}
	if (err)
		chunk_free(chunk);
	return err;
}

int kpi_pool_exit(void)
{
	struct holon_chunk *chunk;
	struct kpi_pool_stat stat;

	kpi_pool_stat(&stat);
	if (stat.used)
		return -EBUSY;
	while ((chunk = holon_pool_remove())) {
		memunmap_pages(&chunk->pgmap);
		chunk_free(chunk);
	}
	return 0;
}
