// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Dumps and restores the unread datagrams of a UDP socket. */
#include <net/dsfield.h>

#include "address.h"

/* Precedes the data of each datagram. The layout is part of the image format. */
struct inet_datagram {
	struct holon_inet_path path;
	s64 received_at;
	__be32 reply_from; /* ipi_spec_dst */
	__be16 peer_port, local_port;
	__sum16 checksum;
	u16 len, segment_len, is_from_loopback;
};

static_assert(sizeof(struct inet_datagram) == 64);

static void datagram_describe(const struct sk_buff *skb, struct inet_datagram *out)
{
	struct holon_inet_path *path = &out->path;

	*out = (struct inet_datagram){
		.received_at = skb->tstamp,
		.peer_port = udp_hdr(skb)->source,
		.local_port = udp_hdr(skb)->dest,
		.checksum = udp_hdr(skb)->check,
		.len = skb->len,
	};
	if (skb_shinfo(skb)->gso_type & SKB_GSO_UDP_L4)
		out->segment_len = skb_shinfo(skb)->gso_size;
	if (skb->protocol == htons(ETH_P_IP)) {
		ipv6_addr_set_v4mapped(ip_hdr(skb)->saddr, &path->peer);
		ipv6_addr_set_v4mapped(ip_hdr(skb)->daddr, &path->local);
		path->traffic_class = ip_hdr(skb)->tos;
		path->hop_limit = ip_hdr(skb)->ttl;
		path->fragment_size = IPCB(skb)->frag_max_size;
		out->reply_from = PKTINFO_SKB_CB(skb)->ipi_spec_dst.s_addr;
		out->is_from_loopback = PKTINFO_SKB_CB(skb)->ipi_ifindex == LOOPBACK_IFINDEX;
	} else {
		path->peer = ipv6_hdr(skb)->saddr;
		path->local = ipv6_hdr(skb)->daddr;
		path->traffic_class = ipv6_get_dsfield(ipv6_hdr(skb));
		path->flow_label = ip6_flowlabel(ipv6_hdr(skb));
		path->hop_limit = ipv6_hdr(skb)->hop_limit;
		path->fragment_size = IP6CB(skb)->frag_max_size;
		out->is_from_loopback = IP6CB(skb)->iif == LOOPBACK_IFINDEX;
	}
}

/*
 * The kernel may put this check off until the datagram is read. Its own function for it overwrites
 * skb->csum, which would make that read fail after a thaw.
 */
static bool datagram_is_corrupt(const struct sk_buff *skb)
{
	return !skb_csum_unnecessary(skb) && csum_fold(skb_checksum(skb, 0, skb->len, skb->csum));
}

/* Appends as much as fits, and adds the length of all to `len`. */
static int datagrams_copy(struct sk_buff_head *queue, const struct kpi_bytes *to, u32 *len)
{
	struct inet_datagram head;
	struct sk_buff *skb;

	skb_queue_walk(queue, skb) {
		const u32 at = *len;

		if (to->len && datagram_is_corrupt(skb))
			continue;
		*len += sizeof(head) + skb->len;
		if (*len > HOLON_INET_BACKLOG_MAX || skb->len > U16_MAX)
			return -E2BIG;
		if (*len > to->len)
			continue;
		datagram_describe(skb, &head);
		memcpy(to->at + at, &head, sizeof(head));
		if (skb_copy_bits(skb, 0, to->at + at + sizeof(head), skb->len))
			return -EIO;
	}
	return 0;
}

int holon_datagrams_dump(struct sock *sk, struct kpi_bytes *out)
{
	struct sk_buff_head *older = &udp_sk(sk)->reader_queue, *newer = &sk->sk_receive_queue;
	u32 len = 0;
	int rc;

	guard(spinlock_bh)(&older->lock);
	guard(spinlock)(&newer->lock);
	rc = datagrams_copy(older, out, &len) ?: datagrams_copy(newer, out, &len) ?:
	     (len > out->len ? -ENOSPC : 0);
	out->len = len;
	return rc;
}

static void datagram_unmask(struct sk_buff *skb, const struct inet_datagram *it, bool is_four)
{
	udp_hdr(skb)->source = it->peer_port;
	udp_hdr(skb)->dest = it->local_port;
	if (is_four) {
		ip_hdr(skb)->saddr = it->path.peer.s6_addr32[3];
		ip_hdr(skb)->daddr = it->path.local.s6_addr32[3];
		PKTINFO_SKB_CB(skb)->ipi_spec_dst.s_addr = it->reply_from;
	} else {
		ipv6_hdr(skb)->saddr = it->path.peer;
		ipv6_hdr(skb)->daddr = it->path.local;
	}
}

/*
 * Nothing else can reach the socket yet, so its queue needs no lock. The packet gets its addresses
 * and ports only in that queue. They may be forged, and a firewall or raw socket must not see them.
 */
static int datagram_restore(struct sock *sk, const struct inet_datagram *it, struct kpi_bytes data)
{
	const bool is_four = ipv6_addr_v4mapped(&it->path.local);
	const u32 queued = skb_queue_len(&sk->sk_receive_queue);
	struct udphdr header = {
		.source = htons(U16_MAX),
		.dest = htons(U16_MAX),
		.len = htons(sizeof(header) + data.len),
		/* UDP_NO_CHECK6_RX may have been cleared since. */
		.check = is_four || it->checksum ? it->checksum : CSUM_MANGLED_0,
	};
	struct holon_inet_path path = it->path;
	struct sk_buff *skb;

	path.local = in6addr_loopback;
	if (is_four)
		ipv6_addr_set_v4mapped(htonl(INADDR_LOOPBACK), &path.local);
	path.peer = path.local;
	skb = holon_inet_packet(sk, &path, HOLON_BYTES_OF(header), data);
	if (IS_ERR(skb))
		return PTR_ERR(skb);
	skb->tstamp = it->received_at;
	/* A lookup could choose another socket with the same port. */
	sock_hold(sk);
	skb->sk = sk;
	skb->destructor = sock_efree;
	holon_inet_receive(skb, it->is_from_loopback ? LOOPBACK_IFINDEX :
						       holon_address_interface(sock_net(sk)));
	if (skb_queue_len(&sk->sk_receive_queue) == queued)
		return -ENOMEM;
	skb = skb_peek_tail(&sk->sk_receive_queue);
	datagram_unmask(skb, it, is_four);
	if (it->segment_len) {
		skb_shinfo(skb)->gso_type = SKB_GSO_UDP_L4;
		skb_shinfo(skb)->gso_size = it->segment_len;
	}
	return 0;
}

int holon_datagrams_restore(struct sock *sk, struct kpi_bytes list)
{
	const int limit = sk->sk_rcvbuf;
	struct inet_datagram head;
	struct kpi_bytes data;
	int rc = 0;

	/* The datagrams may take more memory here, and the program may have lowered the limit. */
	WRITE_ONCE(sk->sk_rcvbuf, 3 * min(limit, HOLON_INET_BACKLOG_MAX) + SZ_8M);
	while (!rc && list.len) {
		rc = holon_bytes_read(&list, &head, sizeof(head)) ?:
		     holon_bytes_split(&list, head.len, &data) ?: datagram_restore(sk, &head, data);
		cond_resched();
	}
	WRITE_ONCE(sk->sk_rcvbuf, limit);
	/* A connected socket would apply the loopback route to real packets. */
	dst_release(unrcu_pointer(xchg(&sk->sk_rx_dst, NULL)));
	return rc;
}
