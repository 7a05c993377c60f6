// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Memory that the kernel may ask back. */
#include <linux/shrinker.h>
#include <linux/swap.h>

#include "kpi.h"

/* Pages that kswapd gets from shrinkers before it looks whether that is enough. */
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
	/* Whole pages: who got some stops looking for files. */
	mm_account_reclaimed_pages(freed);
	/* There are no more now. */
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
	/* A thread of the kernel may be needed for pages to go. */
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
