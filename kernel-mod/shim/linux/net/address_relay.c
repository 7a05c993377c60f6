// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Keeps the packets that reach a job's address during a freeze. After a thaw, the namespace
 * receives them again. After a move, the relay hears the new node announce the address, like every
 * machine on the network, and sends them to that node's MAC address.
 */
#include <linux/etherdevice.h>
#include <linux/if_arp.h>
#include <linux/inetdevice.h>
#include <net/addrconf.h>
#include <net/ndisc.h>

#include "address.h"

#define RELAY_BYTES_MAX SZ_8M
/* Most broadcasts concern other machines, and must leave room for the job's own packets. */
#define RELAY_BROADCAST_BYTES_MAX SZ_1M
/* Longer than the new node repeats its announcement. */
#define RELAY_FORWARD_TIME (5 * HZ)
/* After this, new packets may overtake. A steady stream would otherwise never leave the queue. */
#define RELAY_ORDER_TIME HZ
/* Identifies a packet that comes from the queue. The gate removes the mark. */
#define RELAY_MARK 0x686f6c6e

static atomic64_t relay_counts[KPI_PACKET_FATES];
static DECLARE_WAIT_QUEUE_HEAD(relay_ended);
static bool relay_is_unloading;

u64 kpi_address_packets(enum kpi_packet_fate fate)
{
	return atomic64_read(&relay_counts[fate]);
}

static bool relay_is_counted(const struct sk_buff *skb)
{
	return skb->pkt_type == PACKET_HOST && skb->protocol != htons(ETH_P_ARP);
}

void holon_relay_count(const struct sk_buff *skb, enum kpi_packet_fate fate)
{
	if (relay_is_counted(skb))
		atomic64_inc(&relay_counts[fate]);
}

static void relay_drop(struct sk_buff *skb)
{
	holon_relay_count(skb, KPI_PACKET_DROPPED);
	kfree_skb(skb);
}

static void relay_forward(struct sk_buff *skb, u64 successor)
{
	const bool is_counted = relay_is_counted(skb);
	u8 mac[ETH_ALEN];
	int rc;

	u64_to_ether_addr(successor, mac);
	/* The new node may have received a broadcast itself. */
	if (skb->pkt_type != PACKET_HOST || skb_warn_if_lro(skb) ||
	    skb_cow_head(skb, LL_RESERVED_SPACE(skb->dev)) ||
	    dev_hard_header(skb, skb->dev, ntohs(skb->protocol), mac, NULL, skb->len) < 0) {
		relay_drop(skb);
		return;
	}
	skb_forward_csum(skb);
	skb_clear_tstamp(skb);
	rc = dev_queue_xmit(skb);
	if (is_counted)
		atomic64_inc(&relay_counts[rc ? KPI_PACKET_DROPPED : KPI_PACKET_FORWARDED]);
}

static void relay_deliver(struct holon_packets *queue, struct sk_buff *skb)
{
	struct holon_relay *relay = container_of(queue, struct holon_relay, queue);
	const u64 successor = READ_ONCE(relay->successor);

	/* A queued packet has no reference to its interface. */
	skb->dev = dev_get_by_index_rcu(relay->net, skb->skb_iif);
	if (!skb->dev) {
		relay_drop(skb);
	} else if (successor) {
		relay_forward(skb, successor);
	} else {
		skb->mark = RELAY_MARK;
		netif_receive_skb(skb);
	}
}

static bool relay_is_from_network(const struct sk_buff *skb)
{
	return skb->dev->type == ARPHRD_ETHER && skb->pkt_type != PACKET_LOOPBACK;
}

static bool relay_is_arp_announcement(const struct sk_buff *skb)
{
	const struct in_device *own = __in_dev_get_rcu(skb->dev);
	const struct in_ifaddr *address;
	struct {
		u8 mac[ETH_ALEN];
		__be32 ip;
	} __packed ends[2];

	if (!own || skb_copy_bits(skb, sizeof(struct arphdr), ends, sizeof(ends)) ||
	    ends[0].ip != ends[1].ip)
		return false;
	in_dev_for_each_ifa_rcu(address, own)
		if (address->ifa_local == ends[0].ip)
			return true;
	return false;
}

/* Whether another machine says that it has one of the interface's addresses. */
static bool relay_is_announcement(const struct sk_buff *skb)
{
	struct nd_msg message;

	if (skb->protocol == htons(ETH_P_ARP))
		return relay_is_arp_announcement(skb);
	/* The hop limit proves that it has passed no router. */
	return skb->protocol == htons(ETH_P_IPV6) && ipv6_hdr(skb)->nexthdr == IPPROTO_ICMPV6 &&
	       ipv6_hdr(skb)->hop_limit == U8_MAX &&
	       !skb_copy_bits(skb, sizeof(struct ipv6hdr), &message, sizeof(message)) &&
	       message.icmph.icmp6_type == NDISC_NEIGHBOUR_ADVERTISEMENT &&
	       ipv6_chk_addr(dev_net(skb->dev), &message.target, skb->dev, true);
}

static void relay_set_successor(struct holon_relay *relay, const struct sk_buff *skb)
{
	const u8 *mac = eth_hdr(skb)->h_source;

	guard(spinlock_irqsave)(&relay->lock);
	if (!relay->is_active || !is_valid_ether_addr(mac) ||
	    ether_addr_equal(mac, skb->dev->dev_addr))
		return;
	if (!relay->successor)
		mod_delayed_work(system_highpri_wq, &relay->timeout, RELAY_FORWARD_TIME);
	WRITE_ONCE(relay->successor, ether_addr_to_u64(mac));
	holon_packets_unplug(&relay->queue);
}

static void relay_hold(struct holon_relay *relay, struct sk_buff *skb)
{
	const int limit = skb->pkt_type == PACKET_HOST ? RELAY_BYTES_MAX :
							 RELAY_BROADCAST_BYTES_MAX;

	if (skb->mark != RELAY_MARK)
		holon_relay_count(skb, KPI_PACKET_HELD);
	skb->mark = 0;
	skb->skb_iif = skb->dev->ifindex;
	skb_orphan(skb);
	skb_dst_drop(skb);
	if (skb_orphan_frags_rx(skb, GFP_ATOMIC) || !holon_packets_add(&relay->queue, skb, limit))
		relay_drop(skb);
}

bool holon_relay_passes(struct holon_relay *relay, struct sk_buff *skb, bool must_wait)
{
	const bool is_replayed = skb->mark == RELAY_MARK;
	const bool would_overtake = !is_replayed && !holon_packets_is_empty(&relay->queue) &&
				    !READ_ONCE(relay->is_active) &&
				    jiffies - READ_ONCE(relay->stopped_at) < RELAY_ORDER_TIME;

	if ((must_wait || would_overtake) && relay_is_from_network(skb)) {
		relay_hold(relay, skb);
		return false;
	}
	if (is_replayed) {
		holon_relay_count(skb, KPI_PACKET_REPLAYED);
		skb->mark = 0;
	}
	return true;
}

void holon_relay_take(struct holon_relay *relay, struct sk_buff *skb, bool keeps)
{
	if (!relay_is_from_network(skb)) {
		consume_skb(skb);
	} else if (!keeps) {
		relay_drop(skb);
	} else if (relay_is_announcement(skb)) {
		relay_set_successor(relay, skb);
		consume_skb(skb);
	} else {
		relay_hold(relay, skb);
	}
}

void holon_relay_start(struct holon_relay *relay)
{
	guard(spinlock_irqsave)(&relay->lock);
	holon_packets_plug(&relay->queue);
	WRITE_ONCE(relay->is_active, true);
}

void holon_relay_stop(struct holon_relay *relay)
{
	guard(spinlock_irqsave)(&relay->lock);
	cancel_delayed_work(&relay->timeout);
	WRITE_ONCE(relay->stopped_at, jiffies);
	WRITE_ONCE(relay->is_active, false);
	WRITE_ONCE(relay->successor, 0);
	holon_packets_unplug(&relay->queue);
	wake_up_all(&relay_ended);
}

void holon_relay_stop_after(struct holon_relay *relay, unsigned long delay)
{
	guard(spinlock_irqsave)(&relay->lock);
	if (relay->is_active)
		queue_delayed_work(system_highpri_wq, &relay->timeout, delay);
}

static void relay_time_out(struct work_struct *work)
{
	holon_relay_stop(container_of(work, struct holon_relay, timeout.work));
}

void holon_relay_init(struct holon_relay *relay, struct net *net)
{
	relay->net = net;
	spin_lock_init(&relay->lock);
	INIT_DELAYED_WORK(&relay->timeout, relay_time_out);
	holon_packets_init(&relay->queue, relay_deliver);
}

void holon_relay_wait(struct holon_relay *relay)
{
	holon_relay_stop_after(relay, 0);
	wait_event_idle(relay_ended, !READ_ONCE(relay->is_active) || READ_ONCE(relay_is_unloading));
}

void holon_relay_destroy(struct holon_relay *relay)
{
	disable_delayed_work_sync(&relay->timeout);
	holon_packets_destroy(&relay->queue);
}

void holon_relay_unload(void)
{
	WRITE_ONCE(relay_is_unloading, true);
	wake_up_all(&relay_ended);
}
