// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Builds the packets that refill the queues of a restored listener or UDP socket. They enter the
 * stack behind the gate, as if the loopback interface had delivered them.
 */
#include <net/ip6_route.h>
#include <net/route.h>

#include "address.h"

static struct dst_entry *inet_local_route(struct net *net, const struct in6_addr *to)
{
	struct dst_entry *dst;
	bool is_local;

	if (ipv6_addr_v4mapped(to)) {
		struct flowi4 flow = { .daddr = to->s6_addr32[3] };
		struct rtable *route = ip_route_output_key(net, &flow);

		if (IS_ERR(route))
			return NULL;
		dst = &route->dst;
		is_local = route->rt_type == RTN_LOCAL;
	} else {
		struct flowi6 flow = { .daddr = *to };

		dst = ip6_route_output(net, NULL, &flow);
		is_local = !dst->error && (dst_rt6_info(dst)->rt6i_flags & RTF_LOCAL);
	}
	if (is_local)
		return dst;
	dst_release(dst);
	return NULL;
}

static void inet_push_four(struct sk_buff *skb, const struct holon_inet_path *path, u8 protocol)
{
	struct iphdr *header = skb_push(skb, sizeof(*header));

	*header = (struct iphdr){
		.version = 4,
		.ihl = sizeof(*header) / 4,
		.tos = path->traffic_class,
		.tot_len = htons(skb->len),
		.ttl = path->hop_limit,
		.protocol = protocol,
		.saddr = path->peer.s6_addr32[3],
		.daddr = path->local.s6_addr32[3],
	};
	skb->protocol = htons(ETH_P_IP);
	IPCB(skb)->frag_max_size = path->fragment_size;
}

static void inet_push_six(struct sk_buff *skb, const struct holon_inet_path *path, u8 protocol)
{
	struct ipv6hdr *header = skb_push(skb, sizeof(*header));

	ip6_flow_hdr(header, path->traffic_class, path->flow_label & IPV6_FLOWLABEL_MASK);
	header->payload_len = htons(skb->len - sizeof(*header));
	header->nexthdr = protocol;
	header->hop_limit = path->hop_limit;
	header->saddr = path->peer;
	header->daddr = path->local;
	skb->protocol = htons(ETH_P_IPV6);
	IP6CB(skb)->nhoff = offsetof(struct ipv6hdr, nexthdr);
	IP6CB(skb)->frag_max_size = path->fragment_size;
}

struct sk_buff *holon_inet_packet(const struct sock *sk, const struct holon_inet_path *path,
				  struct kpi_bytes header, struct kpi_bytes data)
{
	const bool is_four = ipv6_addr_v4mapped(&path->local);
	const u32 paged = data.len > PAGE_SIZE / 2 ? data.len : 0;
	const u32 linear = header.len + data.len - paged;
	struct sk_buff *skb;
	int rc;

	if (!is_four && sk->sk_family != AF_INET6)
		return ERR_PTR(-EINVAL);
	skb = alloc_skb_with_frags(sizeof(struct ipv6hdr) + linear, paged, 0, &rc, GFP_KERNEL);
	if (!skb)
		return ERR_PTR(rc);
	skb_reserve(skb, sizeof(struct ipv6hdr));
	skb_reset_transport_header(skb);
	memcpy(skb_put(skb, linear), header.at, header.len);
	skb->len += paged;
	skb->data_len = paged;
	skb_dst_set(skb, inet_local_route(sock_net(sk), &path->local));
	if (!skb_dst(skb) || skb_store_bits(skb, header.len, data.at, data.len)) {
		kfree_skb(skb);
		return ERR_PTR(-EADDRNOTAVAIL);
	}
	if (is_four)
		inet_push_four(skb, path, sk->sk_protocol);
	else
		inet_push_six(skb, path, sk->sk_protocol);
	skb_reset_network_header(skb);
	skb_reset_mac_header(skb);
	skb->dev = sock_net(sk)->loopback_dev;
	skb->skb_iif = LOOPBACK_IFINDEX;
	skb->ip_summed = CHECKSUM_UNNECESSARY;
	return skb;
}

void holon_inet_receive(struct sk_buff *skb, int interface)
{
	local_bh_disable();
	rcu_read_lock();
	if (skb->protocol == htons(ETH_P_IP)) {
		IPCB(skb)->iif = interface;
		ip_local_deliver(skb);
	} else {
		IP6CB(skb)->iif = interface;
		ip6_input(skb);
	}
	rcu_read_unlock();
	local_bh_enable();
}
