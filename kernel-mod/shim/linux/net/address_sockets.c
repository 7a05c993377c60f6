// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Finds the TCP and UDP sockets of a network namespace in the kernel's hash tables. Those also have
 * the connections without a descriptor: handshakes, unaccepted ones, and orphans.
 */
#include "address.h"

#define ADDRESS_PURGE_BATCH 32

u32 holon_tcp_collect(struct net *net, bool (*wanted)(const struct sock *), struct sock **out,
		      u32 room)
{
	struct inet_hashinfo *table = net->ipv4.tcp_death_row.hashinfo;
	const struct hlist_nulls_node *node;
	struct sock *sk;
	u32 count = 0;

	for (u32 i = 0; i <= table->ehash_mask; i++) {
		if (hlist_nulls_empty(&table->ehash[i].chain))
			continue;
		scoped_guard(spinlock_bh, inet_ehash_lockp(table, i))
			sk_nulls_for_each(sk, node, &table->ehash[i].chain) {
				if (!net_eq(sock_net(sk), net) || !wanted(sk))
					continue;
				if (count >= room)
					count++;
				else if (refcount_inc_not_zero(&sk->sk_refcnt))
					out[count++] = sk;
			}
		cond_resched();
	}
	return count;
}

int holon_tcp_list(struct net *net, bool (*wanted)(const struct sock *), struct holon_socks *out)
{
	const u32 room = holon_tcp_collect(net, wanted, NULL, 0);

	out->all = kvmalloc_array(room, sizeof(*out->all), GFP_KERNEL);
	if (!out->all)
		return -ENOMEM;
	out->len = room ? min(room, holon_tcp_collect(net, wanted, out->all, room)) : 0;
	return 0;
}

void holon_socks_put(struct holon_socks *list)
{
	for (u32 i = 0; i < list->len; i++)
		sock_gen_put(list->all[i]);
	kvfree(list->all);
}

/* Once the peer has acknowledged the FIN, nothing is lost if the connection is forgotten. */
bool holon_tcp_is_sending_orphan(const struct sock *sk)
{
	const u32 states = TCPF_FIN_WAIT1 | TCPF_CLOSING | TCPF_LAST_ACK;

	return ((1 << READ_ONCE(sk->sk_state)) & states) && sock_flag(sk, SOCK_DEAD);
}

bool holon_tcp_is_handshake(const struct sock *sk)
{
	return READ_ONCE(sk->sk_state) == TCP_NEW_SYN_RECV;
}

bool holon_tcp_is_unaccepted(const struct sock *sk)
{
	/* With TCP_DEFER_ACCEPT, an established connection remains a request until it has data. */
	if (holon_tcp_is_handshake(sk))
		return inet_rsk(inet_reqsk(sk))->acked;
	return sk_fullsock(sk) && !READ_ONCE(sk->sk_socket) && !sock_flag(sk, SOCK_DEAD);
}

static u32 address_count_unread(struct net *net)
{
	const struct udp_table *table = net->ipv4.udp_table;
	struct sock *sk;
	u32 count = 0;

	guard(rcu)();
	for (u32 i = 0; i <= table->mask; i++)
		sk_for_each_rcu(sk, &table->hash[i].head)
			count += net_eq(sock_net(sk), net) &&
				 (!skb_queue_empty_lockless(&sk->sk_receive_queue) ||
				  !skb_queue_empty_lockless(&udp_sk(sk)->reader_queue));
	return count;
}

/* A connection goes from the first count to the second, so they are taken in that order. */
void kpi_address_backlog(const struct kpi_address *address, struct kpi_backlog *out)
{
	struct net *net = holon_address_net(address);

	out->handshakes = holon_tcp_collect(net, holon_tcp_is_handshake, NULL, 0);
	out->unaccepted = holon_tcp_collect(net, holon_tcp_is_unaccepted, NULL, 0);
	out->datagrams = address_count_unread(net);
}

static bool address_has_ever_sent_cookies(const struct net *net)
{
	const struct linux_mib __percpu *counts = net->mib.net_statistics;
	int cpu;

	for_each_possible_cpu(cpu)
		if (READ_ONCE(per_cpu_ptr(counts, cpu)->mibs[LINUX_MIB_SYNCOOKIESSENT]))
			return true;
	return false;
}

#ifndef CONFIG_SYN_COOKIES
#define tcp_synq_no_recent_overflow(sk) true
#endif

bool kpi_address_has_sent_cookies(const struct kpi_address *address)
{
	const struct net *net = holon_address_net(address);
	struct inet_hashinfo *table = net->ipv4.tcp_death_row.hashinfo;
	const struct hlist_nulls_node *node;
	struct sock *sk;

	/* A listener without an overflow has the time 0, which is recent whenever jiffies wraps. */
	if (!address_has_ever_sent_cookies(net))
		return false;
	for (u32 i = 0; i <= table->lhash2_mask; i++) {
		if (hlist_nulls_empty(&table->lhash2[i].nulls_head))
			continue;
		guard(rcu)();
		guard(spinlock)(&table->lhash2[i].lock);
		sk_nulls_for_each(sk, node, &table->lhash2[i].nulls_head)
			if (net_eq(sock_net(sk), net) && !tcp_synq_no_recent_overflow(sk))
				return true;
	}
	return false;
}

static bool address_is_any(const struct sock *sk)
{
	return true;
}

void holon_tcp_abort_all(struct net *net)
{
	struct sock *found[ADDRESS_PURGE_BATCH];
	u32 count = U32_MAX, before;

	/* Each round removes what it finds. The count bounds the rounds if a program adds more. */
	do {
		before = count;
		count = holon_tcp_collect(net, address_is_any, found, ARRAY_SIZE(found));
		for (u32 i = 0; i < min_t(u32, count, ARRAY_SIZE(found)); i++) {
			tcp_abort(found[i], ECONNABORTED);
			sock_gen_put(found[i]);
		}
	} while (count > ARRAY_SIZE(found) && count < before);
}
