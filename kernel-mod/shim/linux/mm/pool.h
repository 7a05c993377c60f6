/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The pool's chunks: what pool.c and pool_chunk.c share. */
#ifndef HOLON_MM_POOL_H
#define HOLON_MM_POOL_H

#include <linux/list.h>
#include <linux/memremap.h>

struct holon_chunk {
	struct dev_pagemap pgmap;
	struct resource *res;
	struct list_head link;	/* with others that have as much free */
	u32 state;		/* how much that is */
	unsigned long first;	/* frame number */
	unsigned long pages;
	unsigned long hint;	/* where to look for a free page */
	unsigned long used;
	unsigned long *map;	/* bit set: in use */
	u64 *tags;		/* of each frame */
};

extern const struct dev_pagemap_ops holon_pool_ops;

/* The pool has a chunk more.  May sleep; 0 or -ENOMEM. */
int holon_pool_add(struct holon_chunk *chunk);
/* Takes a chunk out of the pool, of which no page is in use; NULL: there is none. */
struct holon_chunk *holon_pool_remove(void);

#endif
