// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * The gate of a job that has its own address. Every node gives such a job a network namespace with
 * that address, and netfilter hooks keep all of them but one silent.
 */
#include <linux/netfilter.h>
#include <linux/netfilter_arp.h>
#include <linux/nsproxy.h>
#include <linux/rtnetlink.h>
#include <net/ipv6.h>
#include <net/ndisc.h>

#include "address.h"

/* A lost announcement would leave clients with the old node's MAC address for many seconds. */
static const unsigned long address_announce_pauses[] = { HZ / 10, HZ, 2 * HZ };

/* How long the connections of a job that has ended may go on sending. */
#define ADDRESS_LINGER (2 * HZ)

/* Pairs of an incoming and an outgoing hook. */
static const struct {
	u8 family, hook;
} address_hook_points[] = {
	{ NFPROTO_IPV4, NF_INET_PRE_ROUTING }, { NFPROTO_IPV4, NF_INET_LOCAL_OUT },
	{ NFPROTO_IPV6, NF_INET_PRE_ROUTING }, { NFPROTO_IPV6, NF_INET_LOCAL_OUT },
	{ NFPROTO_ARP, NF_ARP_IN },	       { NFPROTO_ARP, NF_ARP_OUT },
};

struct kpi_address {
	struct list_head link;
	struct rcu_head rcu;
	struct net *net;
	enum kpi_gate gate;
	u64 expiry; /* in jiffies: from then on the gate counts as closed; 0 for never */
	bool is_fenced;
	bool is_staying; /* no other node will open its gate during this freeze */
	bool is_collecting; /* the gate is closed only until the sockets have been restored */
	struct holon_relay relay;
	struct holon_plug plug;
	struct nf_hook_ops hooks[ARRAY_SIZE(address_hook_points)];
	struct delayed_work announce;
	u32 announced;
	struct work_struct release;
};

/* Readers use RCU. */
static LIST_HEAD(address_list);
static DEFINE_SPINLOCK(address_list_lock);
static DECLARE_WAIT_QUEUE_HEAD(address_released);

bool holon_net_has_address(const struct net *net)
{
	const struct kpi_address *address;

	guard(rcu)();
	list_for_each_entry_rcu(address, &address_list, link)
		if (address->net == net)
			return true;
	return false;
}

bool holon_net_has_plug(const struct net *net)
{
	const struct kpi_address *address;

	guard(rcu)();
	list_for_each_entry_rcu(address, &address_list, link)
		if (address->net == net)
			return address->plug.is_enabled;
	return false;
}

void holon_address_fence(const struct net *net)
{
	struct kpi_address *address;

	guard(rcu)();
	list_for_each_entry_rcu(address, &address_list, link)
		if (address->net == net)
			WRITE_ONCE(address->is_fenced, true);
}

struct net *holon_address_net(const struct kpi_address *address)
{
	return address->net;
}

bool kpi_address_has(const struct kpi_address *address, struct kpi_file *f)
{
	const struct socket *sock = holon_real_socket((struct file *)f);

	return sock && sk_is_inet(sock->sk) && sock_net(sock->sk) == address->net;
}

/* Whether an incoming packet would add to the backlog. Its headers up to the transport are read. */
static bool address_is_new_work(const struct sk_buff *skb, u8 family)
{
	const struct tcphdr *tcp;
	struct tcphdr buffer;
	__be16 fragment;
	u8 protocol;
	int at;

	if (family == NFPROTO_ARP)
		return false;
	if (family == NFPROTO_IPV4) {
		protocol = ip_hdr(skb)->protocol;
		fragment = ip_hdr(skb)->frag_off & htons(IP_OFFSET);
		at = skb_network_offset(skb) + ip_hdrlen(skb);
	} else {
		protocol = ipv6_hdr(skb)->nexthdr;
		at = ipv6_skip_exthdr(skb, skb_network_offset(skb) + sizeof(struct ipv6hdr),
				      &protocol, &fragment);
	}
	if (protocol != IPPROTO_TCP || at < 0 || fragment)
		return protocol == IPPROTO_UDP;
	tcp = skb_header_pointer(skb, at, sizeof(buffer), &buffer);
	return tcp && tcp->syn && !tcp->ack;
}

/*
 * Whether a program is sending although the address is elsewhere. It gets an error, where a
 * connection that is being moved must see only a lost packet. The restore forces address reuse.
 */
static bool address_is_misused(const struct sock *sk)
{
	return sk && sk_fullsock(sk) && !sk->sk_kern_sock && sk->sk_reuse != SK_FORCE_REUSE &&
	       (sk->sk_type != SOCK_STREAM || sk->sk_state == TCP_SYN_SENT);
}

/* Whether an incoming packet resolves addresses. No socket of the job is needed to answer it. */
static bool address_is_resolution(const struct sk_buff *skb, u8 family)
{
	const int at = skb_network_offset(skb) + sizeof(struct ipv6hdr);
	u8 type;

	if (family != NFPROTO_IPV6)
		return family == NFPROTO_ARP;
	return ipv6_hdr(skb)->nexthdr == IPPROTO_ICMPV6 && !skb_copy_bits(skb, at, &type, 1) &&
	       (type == NDISC_NEIGHBOUR_SOLICITATION || type == NDISC_NEIGHBOUR_ADVERTISEMENT);
}

static unsigned int address_incoming(void *data, struct sk_buff *skb,
				     const struct nf_hook_state *state)
{
	struct kpi_address *address = data;
	const bool was_relaying = smp_load_acquire(&address->relay.is_active);
	const enum kpi_gate gate = kpi_address_gate(address);
	const bool must_wait = gate == KPI_GATE_DRAINING && address_is_new_work(skb, state->pf);

	if (gate != KPI_GATE_CLOSED)
		return holon_relay_passes(&address->relay, skb, must_wait) ? NF_ACCEPT : NF_STOLEN;
	if (READ_ONCE(address->is_collecting)) {
		/* A client whose probes got no answer would find the address unreachable. */
		if (address_is_resolution(skb, state->pf))
			return NF_ACCEPT;
		holon_relay_count(skb, KPI_PACKET_COLLECTED);
	}
	/* The gate may just have closed, or be about to open. */
	smp_rmb();
	holon_relay_take(&address->relay, skb, was_relaying || READ_ONCE(address->relay.is_active));
	return NF_STOLEN;
}

static bool address_is_fenced(const struct kpi_address *address)
{
	return READ_ONCE(address->is_fenced) || READ_ONCE(address->expiry);
}

static unsigned int address_outgoing(void *data, struct sk_buff *skb,
				     const struct nf_hook_state *state)
{
	const struct kpi_address *address = data;

	if (kpi_address_gate(address) != KPI_GATE_CLOSED)
		return NF_ACCEPT;
	/* Packets that are released during the next freeze have to find their neighbour. */
	if ((READ_ONCE(address->is_staying) || READ_ONCE(address->is_collecting)) &&
	    !address_is_fenced(address) && holon_is_link_control(skb, state))
		return NF_ACCEPT;
	if (state->pf != NFPROTO_ARP && address_is_misused(state->sk))
		return NF_DROP_ERR(-ECONNREFUSED);
	/* TCP then keeps the data as unsent, and sends it at the next ACK instead of a timeout. */
	if (state->sk && sk_fullsock(state->sk) && sk_is_tcp(state->sk) &&
	    !holon_sends_synack(state->sk))
		return NF_DROP;
	consume_skb(skb);
	return NF_STOLEN;
}

enum kpi_gate kpi_address_gate(const struct kpi_address *address)
{
	const u64 expiry = READ_ONCE(address->expiry);

	if (READ_ONCE(address->is_fenced))
		return KPI_GATE_CLOSED;
	return expiry && get_jiffies_64() >= expiry ? KPI_GATE_CLOSED : READ_ONCE(address->gate);
}

void kpi_address_expire(struct kpi_address *address, u64 after_ns)
{
	smp_store_mb(address->expiry, after_ns ? get_jiffies_64() + nsecs_to_jiffies(after_ns) : 0);
}

void kpi_address_set_gate(struct kpi_address *address, enum kpi_gate gate)
{
	if (gate != KPI_GATE_OPEN && READ_ONCE(address->gate) == KPI_GATE_OPEN)
		holon_relay_start(&address->relay);
	smp_store_mb(address->gate, gate);
	WRITE_ONCE(address->is_collecting, false);
	if (gate == KPI_GATE_OPEN)
		holon_relay_stop(&address->relay);
}

void kpi_address_collect(struct kpi_address *address)
{
	holon_relay_start(&address->relay);
	WRITE_ONCE(address->is_collecting, true);
	kpi_address_announce(address);
}

void kpi_address_hold_for(struct kpi_address *address, u64 ns)
{
	holon_relay_stop_after(&address->relay, nsecs_to_jiffies(ns));
}

int kpi_address_plug(struct kpi_address *address)
{
	return holon_plug_enable(&address->plug);
}

void kpi_address_set_staying(struct kpi_address *address, bool is_staying)
{
	WRITE_ONCE(address->is_staying, is_staying && address->plug.is_enabled);
}

u64 kpi_address_mark(struct kpi_address *address)
{
	const bool is_closed = kpi_address_gate(address) == KPI_GATE_CLOSED;

	return is_closed ? holon_packets_mark(&address->plug.queue) : 0;
}

static bool address_is_unacknowledged(const struct sock *sk)
{
	return sk_fullsock(sk) &&
	       READ_ONCE(tcp_sk(sk)->write_seq) != READ_ONCE(tcp_sk(sk)->snd_una);
}

bool kpi_address_release_held(struct kpi_address *address, u64 mark)
{
	struct holon_packets *queue = &address->plug.queue;
	bool holds_more;

	if (!address->plug.is_enabled || address_is_fenced(address))
		return false;
	holds_more = holon_packets_release(queue, mark);
	if (holon_packets_is_plugged(queue))
		return holds_more;
	return !holon_packets_is_empty(queue) ||
	       holon_tcp_collect(address->net, address_is_unacknowledged, NULL, 0);
}

static bool address_holds_any(struct kpi_address *address)
{
	return !address_is_fenced(address) && holon_packets_release(&address->plug.queue, 0);
}

void kpi_address_wait_held(struct kpi_address *address, u64 ns)
{
	wait_event_interruptible_hrtimeout(address->plug.added, address_holds_any(address),
					   ns_to_ktime(ns));
}

void kpi_address_discard_held(struct kpi_address *address)
{
	holon_packets_discard(&address->plug.queue);
}

/* A packet goes from the gate to its socket within one RCU read-side section. */
void kpi_address_synchronize(void)
{
	synchronize_rcu_expedited();
}

/* The namespace has one interface besides the loopback. Returns a reference to it, or NULL. */
static struct net_device *address_interface(struct net *net)
{
	struct net_device *dev;

	guard(rcu)();
	for_each_netdev_rcu(net, dev)
		if (dev->type == ARPHRD_ETHER && (READ_ONCE(dev->flags) & IFF_UP)) {
			dev_hold(dev);
			return dev;
		}
	return NULL;
}

int holon_address_interface(struct net *net)
{
	struct net_device *dev = address_interface(net);
	const int index = dev ? dev->ifindex : 0;

	dev_put(dev);
	return index;
}

static void address_announce(struct work_struct *work)
{
	struct kpi_address *address = container_of(work, struct kpi_address, announce.work);
	struct net_device *dev = address_interface(address->net);
	const u32 count = READ_ONCE(address->announced);

	if (!dev)
		return;
	netdev_notify_peers(dev);
	dev_put(dev);
	if (count < ARRAY_SIZE(address_announce_pauses)) {
		WRITE_ONCE(address->announced, count + 1);
		queue_delayed_work(system_highpri_wq, &address->announce,
				   address_announce_pauses[count]);
	}
}

void kpi_address_announce(struct kpi_address *address)
{
	WRITE_ONCE(address->announced, 0);
	mod_delayed_work(system_highpri_wq, &address->announce, 0);
}

/* Behind the closed gate, the namespace misses the announcements of other addresses that move. */
static void address_forget_neighbours(struct net_device *dev)
{
	call_netdevice_notifiers(NETDEV_CHANGEADDR, dev);
}

static void address_with_interface(struct net *net, void (*act)(struct net_device *))
{
	struct net_device *dev = address_interface(net);

	if (!dev)
		return;
	rtnl_lock();
	if (dev->reg_state == NETREG_REGISTERED)
		act(dev);
	rtnl_unlock();
	dev_put(dev);
}

void kpi_address_purge(const struct kpi_address *address)
{
	if (kpi_address_gate(address) != KPI_GATE_CLOSED)
		return;
	holon_tcp_abort_all(address->net);
	address_with_interface(address->net, address_forget_neighbours);
}

/*
 * The namespace outlives its hooks, and must stay silent: another job may get the address.
 * kpi_address_unload() and kpi_park_quiesce() cover what runs after the module_put().
 */
static void address_release(struct work_struct *work)
{
	struct kpi_address *address = container_of(work, struct kpi_address, release);
	const unsigned long end = jiffies + ADDRESS_LINGER;

	disable_delayed_work_sync(&address->announce);
	while (kpi_address_gate(address) != KPI_GATE_CLOSED && time_before(jiffies, end) &&
	       !holon_packets_is_plugged(&address->plug.queue) &&
	       holon_tcp_collect(address->net, holon_tcp_is_sending_orphan, NULL, 0))
		schedule_timeout_idle(HZ / 50);
	/* If the gate is open, the peers get a reset. */
	holon_tcp_abort_all(address->net);
	holon_packets_flush(&address->plug.queue);
	/* The relay outlives a job that has moved its home, and must not make rmmod fail. */
	module_put(THIS_MODULE);
	holon_relay_wait(&address->relay);
	address_with_interface(address->net, dev_close);
	nf_unregister_net_hooks(address->net, address->hooks, ARRAY_SIZE(address->hooks));
	synchronize_net();
	holon_plug_destroy(&address->plug);
	holon_relay_destroy(&address->relay);
	scoped_guard(spinlock, &address_list_lock)
		list_del_rcu(&address->link);
	put_net(address->net);
	kfree_rcu(address, rcu);
	wake_up_all(&address_released);
}

void kpi_address_unload(void)
{
	holon_relay_unload();
	wait_event_idle(address_released, list_empty(&address_list));
}

void kpi_address_free(struct kpi_address *address)
{
	/* After a failed restore, another node is about to announce the address. */
	WRITE_ONCE(address->is_collecting, false);
	queue_work(system_long_wq, &address->release);
}

struct net *holon_task_get_net(struct task_struct *init)
{
	struct net *net = NULL;

	task_lock(init);
	if (init->nsproxy)
		net = get_net(init->nsproxy->net_ns);
	task_unlock(init);
	return net;
}

static int address_hook_all(struct kpi_address *address)
{
	/* A closed gate on the node's own namespace would cut the node off. */
	if (address->net == current->nsproxy->net_ns || address->net == &init_net)
		return -EINVAL;
	if (!IS_ENABLED(CONFIG_NETFILTER_FAMILY_ARP))
		return -EOPNOTSUPP;
	if (holon_net_has_address(address->net))
		return -EEXIST;
	for (size_t i = 0; i < ARRAY_SIZE(address->hooks); i++)
		address->hooks[i] = (struct nf_hook_ops){
			.hook = i % 2 ? address_outgoing : address_incoming,
			.priv = address,
			.pf = address_hook_points[i].family,
			.hooknum = address_hook_points[i].hook,
			.priority = INT_MIN,
		};
	return nf_register_net_hooks(address->net, address->hooks, ARRAY_SIZE(address->hooks));
}

int kpi_address_new(struct task_struct *init, enum kpi_gate gate, struct kpi_address **out)
{
	struct kpi_address *address = kzalloc(sizeof(*address), GFP_KERNEL);
	int rc;

	if (!address)
		return -ENOMEM;
	address->gate = gate;
	INIT_DELAYED_WORK(&address->announce, address_announce);
	INIT_WORK(&address->release, address_release);
	address->net = holon_task_get_net(init);
	holon_relay_init(&address->relay, address->net);
	holon_plug_init(&address->plug, address->net);
	rc = address->net ? address_hook_all(address) : -ESRCH;
	if (rc) {
		if (address->net)
			put_net(address->net);
		kfree_rcu(address, rcu);
		return rc;
	}
	__module_get(THIS_MODULE);
	scoped_guard(spinlock, &address_list_lock)
		list_add_rcu(&address->link, &address_list);
	*out = address;
	return 0;
}
