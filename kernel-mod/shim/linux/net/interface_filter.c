// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Lets only root and the kernel send through an interface, and blocks forwarding to it. */
#include <linux/cred.h>
#include <linux/fs.h>
#include <linux/inetdevice.h>
#include <linux/net.h>
#include <linux/netdevice.h>
#include <linux/netfilter.h>
#include <linux/netfilter_ipv4.h>
#include <linux/rtnetlink.h>
#include <linux/slab.h>
#include <linux/tcp.h>
#include <linux/uidgid.h>
#include <net/inet_sock.h>
#include <net/ip.h>
#include <net/net_namespace.h>

#include "kpi.h"

/* The TCP ports that holond gives to mirrored volumes. */
#define MIRROR_PORT_FIRST 290
#define MIRROR_PORT_LAST 353

struct kpi_interface_filter {
	struct nf_hook_ops ops[2];
	int ifindex;
};

/* Under rcu_read_lock. */
static bool is_opened_by_root(const struct sock *sk)
{
	const struct socket *sock = READ_ONCE(sk->sk_socket);
	const struct file *file = sock ? READ_ONCE(sock->file) : NULL;

	return file && uid_eq(file->f_cred->uid, GLOBAL_ROOT_UID);
}

/*
 * Replies that the kernel generates may have no socket. A socket that a file server accepts has the
 * UID of the last user that it served, so the credentials of its opener count too.
 */
static bool is_privileged_sock(const struct sock *sk)
{
	return !sk || sk->sk_kern_sock ||
	       uid_eq(sock_net_uid(&init_net, sk), GLOBAL_ROOT_UID) || is_opened_by_root(sk);
}

static unsigned int interface_filter_hook(void *priv, struct sk_buff *skb,
					  const struct nf_hook_state *state)
{
	const struct kpi_interface_filter *filter = priv;

	if (state->out->ifindex != filter->ifindex)
		return NF_ACCEPT;
	return !skb->skb_iif && is_privileged_sock(skb_to_full_sk(skb)) ? NF_ACCEPT : NF_DROP;
}

/* Under rcu_read_lock. */
static bool interface_has_address(int ifindex, __be32 address)
{
	struct net_device *dev = dev_get_by_index_rcu(&init_net, ifindex);
	struct in_device *in_dev = dev ? __in_dev_get_rcu(dev) : NULL;
	const struct in_ifaddr *ifa;

	if (!in_dev)
		return false;
	in_dev_for_each_ifa_rcu(ifa, in_dev) {
		if (ifa->ifa_local == address)
			return true;
	}
	return false;
}

static bool is_mirror_port(__be16 port)
{
	return ntohs(port) >= MIRROR_PORT_FIRST && ntohs(port) <= MIRROR_PORT_LAST;
}

/*
 * DRBD accepts a connection from any interface and address, and authenticates only its start.
 * Whoever reaches both copies could relay that, and then read and write the volume.
 */
static unsigned int mirror_port_hook(void *priv, struct sk_buff *skb,
				     const struct nf_hook_state *state)
{
	const struct kpi_interface_filter *filter = priv;
	const struct iphdr *ip = ip_hdr(skb);
	const struct tcphdr *tcp;
	struct tcphdr copy;

	if (ip->protocol != IPPROTO_TCP || state->in->ifindex == filter->ifindex)
		return NF_ACCEPT;
	tcp = skb_header_pointer(skb, ip_hdrlen(skb), sizeof(copy), &copy);
	if (!tcp || !(is_mirror_port(tcp->dest) || is_mirror_port(tcp->source)))
		return NF_ACCEPT;
	return interface_has_address(filter->ifindex, ip->daddr) ? NF_DROP : NF_ACCEPT;
}

int kpi_interface_filter_new(int ifindex, struct kpi_interface_filter **out)
{
	struct kpi_interface_filter *filter = kzalloc(sizeof(*filter), GFP_KERNEL);
	int rc;

	if (!filter)
		return -ENOMEM;
	filter->ifindex = ifindex;
	filter->ops[0] = (struct nf_hook_ops){
		.hook = interface_filter_hook,
		.priv = filter,
		.pf = NFPROTO_IPV4,
		.hooknum = NF_INET_POST_ROUTING,
		.priority = NF_IP_PRI_LAST,
	};
	filter->ops[1] = (struct nf_hook_ops){
		.hook = mirror_port_hook,
		.priv = filter,
		.pf = NFPROTO_IPV4,
		.hooknum = NF_INET_LOCAL_IN,
		.priority = NF_IP_PRI_FILTER,
	};
	rc = nf_register_net_hooks(&init_net, filter->ops, ARRAY_SIZE(filter->ops));
	if (rc) {
		/* Other CPUs may have entered the first hook before it was removed. */
		synchronize_net();
		kfree(filter);
		return rc;
	}
	*out = filter;
	return 0;
}

void kpi_interface_filter_free(struct kpi_interface_filter *filter)
{
	struct net_device *dev;

	rtnl_lock();
	dev = __dev_get_by_index(&init_net, filter->ifindex);
	if (dev)
		dev_close(dev);
	rtnl_unlock();
	nf_unregister_net_hooks(&init_net, filter->ops, ARRAY_SIZE(filter->ops));
	/* Other CPUs may still be running the hooks. */
	synchronize_net();
	kfree(filter);
}
