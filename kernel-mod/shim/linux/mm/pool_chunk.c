// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Creates and destroys the chunks of the device page pool. */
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
 * Growing the pool must not invoke the OOM killer. It may use part of the reserves, because neither
 * eviction nor post-copy can proceed without device pages.
 */
#define CHUNK_GFP (GFP_KERNEL | __GFP_HIGH | __GFP_RETRY_MAYFAIL | __GFP_NOWARN)
/* An allowance for the vmemmap's page tables and other metadata of memremap_pages(). */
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
	/* This small GFP_KERNEL allocation must not invoke the OOM killer either. */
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
 * Checks that there is memory for the chunk's vmemmap, by allocating and freeing that much.
 * memremap_pages() triggers a WARN if it runs out of memory. It also logs a warning once if it
 * cannot get PMD-sized blocks, so try to produce them.
 */
static bool chunk_probe_memory(const struct holon_chunk *chunk)
{
	u64 count = PFN_UP(chunk->pages * sizeof(struct page)) + CHUNK_EXTRA_PAGES;
	struct page *page, *next;
	LIST_HEAD(allocated);
	LIST_HEAD(huge);

	for (; count >= HOLON_HUGE_NR; count -= HOLON_HUGE_NR) {
		page = alloc_pages(GFP_KERNEL | __GFP_NORETRY | __GFP_NOWARN, HOLON_HUGE_ORDER);
		if (!page)
			break;
		list_add(&page->lru, &huge);
	}
	for (; count; count--) {
		page = alloc_page(CHUNK_GFP);
		if (!page)
			break;
		list_add(&page->lru, &allocated);
		cond_resched();
	}
	list_for_each_entry_safe(page, next, &allocated, lru)
		__free_page(page);
	list_for_each_entry_safe(page, next, &huge, lru)
		__free_pages(page, HOLON_HUGE_ORDER);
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
		/* If the probed memory has been taken meanwhile, use the reserves. */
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
