// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Finds the sockets of a job's address that are open, but not in the job's descriptor tables: those
 * in an SCM_RIGHTS message, and those that were passed to a process outside the job. A move would
 * leave them behind the closed gate.
 */
#include <linux/bsearch.h>
#include <linux/fdtable.h>
#include <linux/sort.h>
#include <net/raw.h>
#include <net/rawv6.h>

#include "address.h"

struct stray_entry {
	unsigned long file; /* only compared, so it needs no reference */
	bool has_descriptor;
};

struct stray_list {
	struct net *net;
	struct stray_entry *entries;
	u32 room, count;
};

/* The caller holds the RCU read lock, which keeps the struct socket from being freed. */
static void stray_add(struct stray_list *list, const struct sock *sk)
{
	const struct socket *sock = sk_fullsock(sk) ? READ_ONCE(sk->sk_socket) : NULL;
	const struct file *file = sock ? READ_ONCE(sock->file) : NULL;

	if (!file || !net_eq(sock_net(sk), list->net))
		return;
	if (list->count < list->room)
		list->entries[list->count].file = (unsigned long)file;
	list->count++;
}

static void stray_add_chain(struct stray_list *list, struct hlist_head *chain)
{
	struct sock *sk;

	sk_for_each_rcu(sk, chain)
		stray_add(list, sk);
}

/* Listeners, connections and sockets that are only bound all own a port. */
static void stray_add_tcp(struct stray_list *list)
{
	struct inet_hashinfo *table = list->net->ipv4.tcp_death_row.hashinfo;
	struct inet_bind2_bucket *port;
	struct sock *sk;

	for (u32 i = 0; i < table->bhash_size; i++) {
		if (hlist_empty(&table->bhash2[i].chain))
			continue;
		cond_resched();
		guard(rcu)();
		guard(spinlock_bh)(&table->bhash2[i].lock);
		inet_bind_bucket_for_each(port, &table->bhash2[i].chain)
			if (net_eq(ib2_net(port), list->net))
				sk_for_each_bound(sk, &port->owners)
					stray_add(list, sk);
	}
}

static void stray_collect(struct stray_list *list)
{
	const struct udp_table *udp = list->net->ipv4.udp_table;

	list->count = 0;
	stray_add_tcp(list);
	guard(rcu)();
	for (u32 i = 0; i <= udp->mask; i++)
		stray_add_chain(list, &udp->hash[i].head);
	for (u32 i = 0; i < RAW_HTABLE_SIZE; i++) {
		stray_add_chain(list, &raw_v4_hashinfo.ht[i]);
		if (IS_ENABLED(CONFIG_IPV6))
			stray_add_chain(list, &raw_v6_hashinfo.ht[i]);
	}
}

static int stray_compare(const void *one, const void *other)
{
	const struct stray_entry *left = one, *right = other;

	return cmp_int(left->file, right->file);
}

static int stray_mark(const void *data, struct file *file, unsigned int fd)
{
	const struct stray_entry key = { .file = (unsigned long)file };
	const struct stray_list *list = data;
	struct stray_entry *found =
		bsearch(&key, list->entries, list->count, sizeof(key), stray_compare);

	if (found)
		found->has_descriptor = true;
	return 0;
}

static void stray_mark_tree(const struct stray_list *list, struct task_struct *root)
{
	struct task_struct *process;

	guard(rcu)();
	for_each_process(process) {
		if (!kpi_task_in_tree(process, root))
			continue;
		task_lock(process);
		iterate_fd(process->files, 0, stray_mark, list);
		task_unlock(process);
	}
}

bool kpi_address_has_strays(const struct kpi_address *address, struct task_struct *root)
{
	struct stray_list list = { .net = holon_address_net(address) };
	struct stray_entry *entries __free(kvfree) = NULL;

	stray_collect(&list);
	if (!list.count)
		return false;
	list.room = list.count;
	list.entries = entries = kvcalloc(list.room, sizeof(*entries), GFP_KERNEL);
	if (!entries)
		return true;
	stray_collect(&list);
	if (list.count > list.room)
		return true;
	sort(entries, list.count, sizeof(*entries), stray_compare, NULL);
	stray_mark_tree(&list, root);
	for (u32 i = 0; i < list.count; i++)
		if (!entries[i].has_descriptor)
			return true;
	return false;
}
