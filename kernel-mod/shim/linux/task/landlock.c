// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Landlock sandboxes without rules that a process of a job has made for itself. Landlock has no
 * interface that reports what a domain denies, so tracepoints record it when the domain is created.
 * Pointers to rulesets and domains are only compared, never dereferenced.
 */
#include <linux/compat.h>
#include <linux/hashtable.h>
#include <linux/slab.h>
#include <linux/tracepoint.h>
#include <linux/uaccess.h>
#include <uapi/linux/landlock.h>

#include "job_namespaces.h"
#include "landlock.h"

struct sandbox {
	struct hlist_node node;
	struct hlist_node by_ruleset; /* hashed while ruleset is set */
	pid_t owner;
	/* The latest ruleset, while it has no rules, and the accesses that it would deny. */
	const void *ruleset;
	struct kpi_sandbox next;
	/* The credentials from before the first layer. */
	const struct cred *before;
	/* Pins an adopted domain. Nothing would report another one that reused its address. */
	const struct cred *adopted;
	struct holon_sandbox is;
};

static DEFINE_HASHTABLE(sandboxes, 6);
static DEFINE_HASHTABLE(sandbox_rulesets, 8);
static DEFINE_SPINLOCK(sandboxes_lock);
static atomic_t sandboxes_count = ATOMIC_INIT(0);

/*
 * Compares the LSM blobs of two credentials, which hold the AppArmor label and the Landlock domain.
 * No interface reports the latter. The blobs have equal sizes and are zero-padded, but KASAN would
 * report reads of the padding.
 */
bool holon_is_confined(const struct cred *task, const struct cred *plain, const void *domain)
{
	const unsigned long *a = task->security, *b = plain->security;
	size_t i, n = a && b ? min(ksize(a), ksize(b)) / sizeof(*a) : 0;

	for (i = 0; i < n; i++) {
		const unsigned long word = READ_ONCE_NOCHECK(a[i]);

		if (domain && word == (unsigned long)domain) {
			/* Skip the next word, which holds Landlock's logging state. */
			i += HOLON_LANDLOCK_LOGS;
			domain = NULL;
		} else if (word != READ_ONCE_NOCHECK(b[i])) {
			return true;
		}
	}
	return !a != !b || domain;
}

u64 kpi_task_security_differences(struct task_struct *task)
{
	const struct cred *other = get_task_cred(task);
	const unsigned long *a = other->security, *b = current_cred()->security;
	const size_t n = a && b ? min(ksize(a), ksize(b)) / sizeof(*a) : 0;
	u64 words = 0;

	for (size_t i = 0; i < n && i < BITS_PER_TYPE(words); i++)
		if (READ_ONCE_NOCHECK(a[i]) != READ_ONCE_NOCHECK(b[i]))
			words |= BIT_ULL(i);
	put_cred(other);
	return words;
}

static struct sandbox *sandbox_find(struct task_struct *task)
{
	struct sandbox *it;

	hash_for_each_possible(sandboxes, it, node, task->tgid)
		if (it->owner == task->tgid)
			return it;
	return NULL;
}

static void sandbox_free(struct sandbox *it)
{
	hash_del(&it->node);
	hash_del(&it->by_ruleset);
	atomic_dec(&sandboxes_count);
	put_cred(it->before);
	put_cred(it->adopted);
	kfree(it);
}

void holon_sandbox_forget(void)
{
	struct sandbox *it;

	if (!atomic_read(&sandboxes_count))
		return;
	guard(spinlock)(&sandboxes_lock);
	it = sandbox_find(current);
	if (it)
		sandbox_free(it);
}

struct holon_sandbox holon_sandbox_of(struct task_struct *task, const struct cred *plain)
{
	struct sandbox *it;

	guard(spinlock)(&sandboxes_lock);
	it = sandbox_find(task);
	if (it && it->is.domain && !holon_is_confined(it->before, plain, NULL))
		return it->is;
	return (struct holon_sandbox){};
}

/*
 * Any process that holds the ruleset's descriptor can add a rule, and a new ruleset may reuse the
 * address of a freed one. This runs for every rule on the machine, so it must stay cheap.
 */
static void on_ruleset_changed(void *data, const void *ruleset)
{
	const unsigned long key = (unsigned long)ruleset;
	struct hlist_node *next;
	struct sandbox *it;

	if (hlist_empty(&sandbox_rulesets[hash_min(key, HASH_BITS(sandbox_rulesets))]))
		return;
	guard(spinlock)(&sandboxes_lock);
	hash_for_each_possible_safe(sandbox_rulesets, it, next, by_ruleset, key) {
		if (it->ruleset == ruleset) {
			it->ruleset = NULL;
			hash_del(&it->by_ruleset);
		}
	}
}

/* The argument of landlock_create_ruleset(), unless it asks for more than an image can say. */
static bool sandbox_read_attr(struct kpi_sandbox *out)
{
	const struct pt_regs *regs = task_pt_regs(current);
	struct landlock_ruleset_attr attr = {};
	const size_t known = offsetofend(typeof(attr), scoped);

	if (in_compat_syscall() ||
	    copy_from_user_nofault(&attr, (void __user *)regs->di, min(regs->si, sizeof(attr))))
		return false;
	*out = (struct kpi_sandbox){ attr.handled_access_fs, attr.handled_access_net, attr.scoped };
	return !memchr_inv((u8 *)&attr + known, 0, sizeof(attr) - known);
}

/* Finds or adds the entry of the caller. Needs the lock. */
static struct sandbox *sandbox_of_current(void)
{
	struct sandbox *it = sandbox_find(current);

	if (it)
		return it;
	it = kzalloc(sizeof(*it), GFP_NOWAIT);
	if (!it)
		return NULL;
	it->owner = current->tgid;
	hash_add(sandboxes, &it->node, it->owner);
	atomic_inc(&sandboxes_count);
	return it;
}

static void on_ruleset_created(void *data, const void *ruleset)
{
	struct kpi_sandbox asked;
	struct sandbox *it;

	on_ruleset_changed(data, ruleset);
	if (!holon_in_job(current) || !sandbox_read_attr(&asked))
		return;
	guard(spinlock)(&sandboxes_lock);
	it = sandbox_of_current();
	if (!it)
		return;
	hash_del(&it->by_ruleset);
	hash_add(sandbox_rulesets, &it->by_ruleset, (unsigned long)ruleset);
	it->ruleset = ruleset;
	it->next = asked;
}

/* Layers without rules are equivalent to one layer that handles all of their accesses. */
static void on_domain_created(void *data, const void *domain, const void *ruleset)
{
	const bool has_flags = in_compat_syscall() || (u32)task_pt_regs(current)->si;
	struct sandbox *it;
	bool is_known;

	if (!holon_in_job(current))
		return;
	guard(spinlock)(&sandboxes_lock);
	it = sandbox_find(current);
	if (!it)
		return;
	is_known = !it->before ||
		   (it->is.domain && !holon_is_confined(current_cred(), it->before, it->is.domain));
	if (!it->before) {
		it->before = get_current_cred();
		it->is.begun_ns = ktime_get_ns();
	}
	it->is.domain = is_known && it->ruleset == ruleset && !has_flags ? domain : NULL;
	it->is.denied.files |= it->next.files;
	it->is.denied.network |= it->next.network;
	it->is.denied.scopes |= it->next.scopes;
}

void kpi_sandbox_leave(void)
{
	const struct cred *before = NULL, *own;
	struct cred *new, *plain;

	scoped_guard(spinlock, &sandboxes_lock) {
		struct sandbox *it = sandbox_find(current);

		if (it && it->is.domain &&
		    !holon_is_confined(current_cred(), it->before, it->is.domain))
			before = get_cred(it->before);
	}
	if (!before)
		return;
	own = override_creds(before);
	plain = prepare_creds();
	put_cred(revert_creds(own));
	if (!plain)
		return;
	new = prepare_creds();
	if (new) {
		swap(new->security, plain->security);
		commit_creds(new);
		holon_sandbox_forget();
	}
	abort_creds(plain);
}

/* Only the last probe creates entries, so nothing is recorded unless all are registered. */
static struct sandbox_hook {
	const char *name;
	void *probe;
	struct tracepoint *point;
} sandbox_hooks[] = {
	{ "landlock_add_rule_path_beneath", on_ruleset_changed },
	{ "landlock_add_rule_net_port", on_ruleset_changed },
	{ "landlock_create_domain", on_domain_created },
	{ "landlock_create_ruleset", on_ruleset_created },
};
static int sandbox_hooked;

bool holon_sandbox_is_reported(void)
{
	return sandbox_hooked == ARRAY_SIZE(sandbox_hooks);
}

/* The word in which the LSM state of task differs from that of plain, if there is no other. */
static const void *sandbox_find_domain(const struct cred *task, const struct cred *plain)
{
	const void *const *a = task->security, *const *b = plain->security;
	const size_t n = a && b ? min(ksize(a), ksize(b)) / sizeof(*a) : 0;

	for (size_t i = 0; i < n; i++) {
		const void *word = READ_ONCE_NOCHECK(a[i]);

		if (word != READ_ONCE_NOCHECK(b[i]))
			return holon_is_confined(task, plain, word) ? NULL : word;
	}
	return NULL;
}

/*
 * Only the accesses that older kernels lack are tested, so that those of a later kernel need no
 * change here. landlock_create_ruleset() rejects any other that it does not know.
 */
bool kpi_sandbox_is_supported(const struct kpi_sandbox *denied)
{
	if (!IS_ENABLED(CONFIG_SECURITY_LANDLOCK))
		return !(denied->files | denied->network | denied->scopes);
#ifndef LANDLOCK_ACCESS_FS_RESOLVE_UNIX /* after 7.0 */
	if (denied->files >= LANDLOCK_ACCESS_FS_IOCTL_DEV << 1)
		return false;
#endif
#ifndef LANDLOCK_ACCESS_NET_BIND_UDP /* after 7.0 */
	if (denied->network >= LANDLOCK_ACCESS_NET_CONNECT_TCP << 1)
		return false;
#endif
	return true;
}

/* A process that arrives in a sandbox must be able to leave again, even without the probes. */
void kpi_sandbox_adopt(const struct kpi_sandbox *denied)
{
	const struct cred *plain;
	struct sandbox *it;
	const void *domain;

	if (holon_sandbox_is_reported())
		return;
	scoped_guard(rcu)
		plain = get_task_cred(READ_ONCE(task_active_pid_ns(current)->child_reaper));
	domain = sandbox_find_domain(current_cred(), plain);
	scoped_guard(spinlock, &sandboxes_lock) {
		it = domain ? sandbox_of_current() : NULL;
		if (it && !it->before) {
			it->before = get_cred(plain);
			it->adopted = get_current_cred();
			it->is = (struct holon_sandbox){ domain, *denied, ktime_get_ns() };
		}
	}
	put_cred(plain);
}

static void sandbox_match(struct tracepoint *point, void *has_other_rules)
{
	for (int i = 0; i < ARRAY_SIZE(sandbox_hooks); i++)
		if (!strcmp(point->name, sandbox_hooks[i].name)) {
			sandbox_hooks[i].point = point;
			return;
		}
	*(bool *)has_other_rules |= strstarts(point->name, "landlock_add_rule");
}

void holon_sandbox_init(void)
{
	bool has_other_rules = false;

	for_each_kernel_tracepoint(sandbox_match, &has_other_rules);
	for (; !has_other_rules && sandbox_hooked < ARRAY_SIZE(sandbox_hooks); sandbox_hooked++) {
		const struct sandbox_hook *hook = &sandbox_hooks[sandbox_hooked];

		if (!hook->point || tracepoint_probe_register(hook->point, hook->probe, NULL))
			break;
	}
}

void holon_sandbox_fini(void)
{
	struct hlist_node *next;
	struct sandbox *it;
	int bucket;

	while (sandbox_hooked) {
		const struct sandbox_hook *hook = &sandbox_hooks[--sandbox_hooked];

		tracepoint_probe_unregister(hook->point, hook->probe, NULL);
	}
	tracepoint_synchronize_unregister();
	hash_for_each_safe(sandboxes, bucket, next, it, node)
		sandbox_free(it);
}
