// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Shrinkers whose objects are whole pages. */
#include <linux/shrinker.h>
#include <linux/swap.h>

#include "kpi.h"

/* The number of pages to free for kswapd before it should check the watermarks again. */
#define KSWAPD_RECLAIM_TARGET 512

static unsigned long shrink_count(struct shrinker *shrinker, struct shrink_control *sc)
{
	return kapi_shrinker_count(shrinker->private_data, sc->nid);
}

static unsigned long shrink_scan(struct shrinker *shrinker, struct shrink_control *sc)
{
	s64 freed = kapi_shrinker_scan(shrinker->private_data, sc->nid, sc->nr_to_scan);

	if (freed < 0)
		return SHRINK_STOP;
	/* Count them as reclaim progress, so that less page cache is evicted. */
	mm_account_reclaimed_pages(freed);
	/* A short batch means that no more pages can be freed for now. */
	return (u64)freed < sc->nr_to_scan ? SHRINK_STOP : (unsigned long)freed;
}

bool kpi_reclaim_is_done(void)
{
	const struct reclaim_state *state = current->reclaim_state;

	return state &&
	       state->reclaimed >= (current_is_kswapd() ? KSWAPD_RECLAIM_TARGET : SWAP_CLUSTER_MAX);
}

bool kpi_is_kswapd(void)
{
	return current_is_kswapd();
}

bool kpi_may_wait_for_eviction(void)
{
	/* Eviction may itself depend on a kernel thread or a PF_MEMALLOC task. */
	return !(current->flags & (PF_KTHREAD | PF_MEMALLOC));
}

struct kpi_shrinker *kpi_shrinker_new(const char *name, void *data, u32 batch)
{
	struct shrinker *shrinker = shrinker_alloc(SHRINKER_NUMA_AWARE, "%s", name);

	if (!shrinker)
		return NULL;
	shrinker->count_objects = shrink_count;
	shrinker->scan_objects = shrink_scan;
	shrinker->seeks = DEFAULT_SEEKS;
	shrinker->batch = batch;
	shrinker->private_data = data;
	shrinker_register(shrinker);
	return (struct kpi_shrinker *)shrinker;
}

void kpi_shrinker_free(struct kpi_shrinker *shrinker)
{
	shrinker_free((struct shrinker *)shrinker);
}
