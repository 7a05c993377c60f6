/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* A chunk of the device page pool. Shared by pool.c and pool_chunk.c. */
#ifndef HOLON_MM_POOL_H
#define HOLON_MM_POOL_H

#include <linux/list.h>
#include <linux/memremap.h>

struct holon_chunk {
	struct dev_pagemap pgmap;
	struct resource *res;
	struct list_head link;	/* in the list for `state` */
	u32 state;		/* CHUNK_*, see pool.c */
	unsigned long first;	/* the first PFN */
	unsigned long pages;
	unsigned long hint;	/* no page below this index is free */
	unsigned long used;
	unsigned long *map;	/* allocation bitmap */
	u64 *tags;		/* one per page */
};

extern const struct dev_pagemap_ops holon_pool_ops;

/* Makes a chunk available for allocation. Returns 0 or -ENOMEM. May sleep. */
int holon_pool_add(struct holon_chunk *chunk);
/* Unlinks any chunk, or returns NULL. Takes no lock: the pool must be unused, as at unload. */
struct holon_chunk *holon_pool_remove(void);

#endif
