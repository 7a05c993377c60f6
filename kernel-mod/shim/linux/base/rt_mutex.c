// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Mutexes with priority inheritance. */
#include <linux/rtmutex.h>
#include <linux/slab.h>

#include "kpi.h"

struct kpi_rt_mutex {
	struct rt_mutex m;
};

struct kpi_rt_mutex *kpi_rt_mutex_new(const char *name, void *key)
{
	struct kpi_rt_mutex *k = kzalloc(sizeof(*k), GFP_KERNEL);

	if (k)
		__rt_mutex_init(&k->m, name, key);
	return k;
}

void kpi_rt_mutex_free(struct kpi_rt_mutex *k)
{
	kfree(k);
}

void kpi_rt_mutex_lock(struct kpi_rt_mutex *k)
{
	rt_mutex_lock(&k->m);
}

void kpi_rt_mutex_unlock(struct kpi_rt_mutex *k)
{
	rt_mutex_unlock(&k->m);
}
