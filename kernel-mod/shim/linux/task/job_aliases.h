/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The device and inode numbers that fs/aliases.c replaces for a job. */
#ifndef HOLON_JOB_ALIASES_SHIM_H
#define HOLON_JOB_ALIASES_SHIM_H

#include <linux/pid_namespace.h>
#include <linux/stat.h>

#include "kpi.h"

/* This is also the start of struct stat. */
struct alias_id {
	u64 device, inode;
};

static_assert(offsetof(struct stat, st_dev) == 0 && offsetof(struct stat, st_ino) == 8);

/* See Alias in uapi/src/continuity.rs. */
struct alias_entry {
	struct alias_id from, to;
};

struct kpi_aliases {
	struct hlist_node node;
	struct rcu_head rcu;
	struct pid_namespace *ns; /* the job has a reference */
	size_t count;
	struct alias_entry entries[];
};

const struct kpi_aliases *holon_aliases_of(const struct pid_namespace *ns); /* under RCU */

#endif
