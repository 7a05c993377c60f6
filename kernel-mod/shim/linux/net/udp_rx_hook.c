// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Handles datagrams in softirq context through encap_rcv, which saves waking a thread. */
#include <linux/ip.h>
#include <linux/rcupdate.h>
#include <linux/skbuff.h>
#include <linux/udp.h>
#include <net/udp.h>

#include "udp.h"

/* Any nonzero type enables the hook. This one is none of the kernel's UDP_ENCAP_* values. */
#define ENCAP_TYPE 0x48

/* The hook handles single datagrams, so merging them first would be wasted work. */
static int udp_disable_gro(struct socket *sock)
{
	int zero = 0;

	return sock->ops->setsockopt(sock, SOL_UDP, UDP_GRO, KERNEL_SOCKPTR(&zero), sizeof(zero));
}

/* Runs under rcu_read_lock(), after checksum verification. Returns 1 to queue the datagram. */
static int udp_rx_hook(struct sock *sk, struct sk_buff *skb)
{
	struct kpi_udp *u = READ_ONCE(sk->sk_user_data);

	if (!u || !READ_ONCE(u->rx_hook_enabled) || skb_is_gso(skb) ||
	    skb->len < sizeof(struct udphdr))
		return 1;
	if (!kapi_udp_packet((struct kpi_packet *)skb, skb->len - sizeof(struct udphdr),
			     (__force u32)ip_hdr(skb)->saddr, ntohs(udp_hdr(skb)->source)))
		return 1;
	consume_skb(skb);
	return 0;
}

bool kpi_packet_copy(const struct kpi_packet *packet, size_t offset, u8 *out, size_t len)
{
	const struct sk_buff *skb = (const struct sk_buff *)packet;

	return offset <= skb->len && len <= skb->len &&
	       !skb_copy_bits(skb, sizeof(struct udphdr) + offset, out, len);
}

int kpi_udp_enable_rx_hook(struct kpi_udp *u, bool on)
{
	struct sock *sk = u->sock->sk;
	int rc;

	if (!on) {
		WRITE_ONCE(u->rx_hook_enabled, false);
		synchronize_rcu();
		return 0;
	}
	rc = udp_disable_gro(u->sock);
	if (rc)
		return rc;
	WRITE_ONCE(u->rx_hook_enabled, true);
	WRITE_ONCE(udp_sk(sk)->encap_rcv, udp_rx_hook);
	WRITE_ONCE(udp_sk(sk)->encap_type, ENCAP_TYPE);
	if (!udp_test_and_set_bit(ENCAP_ENABLED, sk))
		udp_encap_enable();
	return 0;
}
