// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Holds the packets that a tandem job sends, until a checkpoint has the state that produced them.
 * The hooks come last in NF_INET_LOCAL_OUT, so a released packet continues with dst_output(). It
 * does not meet the gate again, which the next freeze may have closed.
 */
#include <linux/netfilter.h>
#include <net/dst.h>

#include "address.h"

#define PLUG_BYTES_MAX SZ_32M

bool holon_is_link_control(const struct sk_buff *skb, const struct nf_hook_state *state)
{
	const struct netns_ipv6 *six = &state->net->ipv6;

	if (state->pf == NFPROTO_IPV6)
		return state->sk && (state->sk == six->ndisc_sk || state->sk == six->igmp_sk);
	return state->pf == NFPROTO_ARP || ip_hdr(skb)->protocol == IPPROTO_IGMP;
}

/*
 * TCP allows a socket only a few packets in local queues, which would be all that it sends in an
 * epoch. Its data still names the socket, so that it is not retransmitted while it waits. Datagrams
 * stay charged to their socket, which slows a fast sender down.
 */
static void plug_uncharge(struct sk_buff *skb)
{
	const struct sock *sk = skb->sk;

	if (!sk || !sk_fullsock(sk) || sk->sk_kern_sock || skb_is_tcp_pure_ack(skb))
		skb_orphan(skb);
	else if (sk_is_tcp(sk))
		skb_orphan_partial(skb);
	/* A bare ACK claims to take two bytes. */
	if (!skb->sk)
		skb->truesize = max_t(u32, skb->truesize, SKB_TRUESIZE(skb_end_offset(skb)));
}

static unsigned int plug_outgoing(void *data, struct sk_buff *skb,
				  const struct nf_hook_state *state)
{
	const bool is_synack = holon_sends_synack(state->sk);
	struct holon_plug *plug = data;

	if ((state->out && (state->out->flags & IFF_LOOPBACK)) || holon_is_link_control(skb, state))
		return NF_ACCEPT;
	plug_uncharge(skb);
	/* Only the route has a reference to the interface. */
	skb->dev = NULL;
	if (skb_dst_force(skb) && holon_packets_add(&plug->queue, skb, PLUG_BYTES_MAX)) {
		if (wq_has_sleeper(&plug->added))
			wake_up(&plug->added);
		return NF_STOLEN;
	}
	if (!is_synack)
		return NF_DROP_ERR(-ENOBUFS);
	kfree_skb(skb);
	return NF_STOLEN;
}

static void plug_deliver(struct holon_packets *queue, struct sk_buff *skb)
{
	dst_output(container_of(queue, struct holon_plug, queue)->net, skb->sk, skb);
}

void holon_plug_init(struct holon_plug *plug, struct net *net)
{
	plug->net = net;
	init_waitqueue_head(&plug->added);
	holon_packets_init(&plug->queue, plug_deliver);
}

int holon_plug_enable(struct holon_plug *plug)
{
	int rc;

	if (plug->is_enabled)
		return -EEXIST;
	for (size_t i = 0; i < ARRAY_SIZE(plug->hooks); i++)
		plug->hooks[i] = (struct nf_hook_ops){
			.hook = plug_outgoing,
			.priv = plug,
			.pf = i ? NFPROTO_IPV6 : NFPROTO_IPV4,
			.hooknum = NF_INET_LOCAL_OUT,
			.priority = INT_MAX,
		};
	/* No checkpoint can have the handshakes of these two. */
	WRITE_ONCE(plug->net->ipv4.sysctl_tcp_syncookies, 0);
	WRITE_ONCE(plug->net->ipv4.sysctl_tcp_fastopen, 0);
	holon_packets_plug(&plug->queue);
	rc = nf_register_net_hooks(plug->net, plug->hooks, ARRAY_SIZE(plug->hooks));
	plug->is_enabled = !rc;
	return rc;
}

void holon_plug_destroy(struct holon_plug *plug)
{
	if (plug->is_enabled) {
		nf_unregister_net_hooks(plug->net, plug->hooks, ARRAY_SIZE(plug->hooks));
		synchronize_net();
	}
	holon_packets_destroy(&plug->queue);
}
