// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Registers the aliases of jobs, which are a reason for the system call probe. */
#include <linux/hashtable.h>
#include <linux/slab.h>

#include "job_aliases.h"
#include "syscall_guard.h"

/* Keyed by PID namespace. Readers use RCU. */
static DEFINE_HASHTABLE(aliases_table, 6);
static DEFINE_SPINLOCK(aliases_lock);

const struct kpi_aliases *holon_aliases_of(const struct pid_namespace *ns)
{
	struct kpi_aliases *aliases;

	hash_for_each_possible_rcu(aliases_table, aliases, node, (unsigned long)ns)
		if (aliases->ns == ns)
			return aliases;
	return NULL;
}

struct kpi_aliases *kpi_aliases_new(struct task_struct *init, const u8 *table, size_t len)
{
	struct kpi_aliases *aliases = kvzalloc(size_add(sizeof(*aliases), len), GFP_KERNEL);

	if (!aliases || holon_syscall_hook_get()) {
		kvfree(aliases);
		return NULL;
	}
	aliases->count = len / sizeof(struct alias_entry);
	memcpy(aliases->entries, table, len);
	guard(rcu)();
	aliases->ns = task_active_pid_ns(init);
	guard(spinlock)(&aliases_lock);
	hash_add_rcu(aliases_table, &aliases->node, (unsigned long)aliases->ns);
	if (aliases->ns)
		holon_exempt_revoke(aliases->ns);
	return aliases;
}

void kpi_aliases_free(struct kpi_aliases *aliases)
{
	scoped_guard(spinlock, &aliases_lock)
		hash_del_rcu(&aliases->node);
	holon_syscall_hook_put();
	kvfree_rcu(aliases, rcu);
}
