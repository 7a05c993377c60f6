/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Declarations shared by the address*.c and inet_*.c files. */
#ifndef HOLON_ADDRESS_SHIM_H
#define HOLON_ADDRESS_SHIM_H

#include <linux/netfilter.h>
#include <net/tcp.h>
#include <net/udp.h>

#include "packet_queue.h"
#include "socket.h"

/* The longest value of an option that moves. */
#define HOLON_INET_VALUE_MAX 40

/* The state of classic ECN. The values are part of the image format. */
#define HOLON_INET_ECN_FLAGS 0xf
static_assert(TCP_ECN_MODE_RFC3168 == 1 && TCP_ECN_QUEUE_CWR == 2 && TCP_ECN_DEMAND_CWR == 4 &&
	      TCP_ECN_SEEN == 8);

/* In the list of a socket's options, each value follows this. */
struct holon_inet_option {
	u16 level;
	u8 name, len;
} __packed;

/* The most bytes for the queues of a listener or UDP socket: the size of an image's record. */
#define HOLON_INET_BACKLOG_MAX SZ_32M

#define HOLON_BYTES_OF(value) ((struct kpi_bytes){ (u8 *)&(value), sizeof(value) })

/* Removes `len` bytes from the start of `list`. */
static inline int holon_bytes_split(struct kpi_bytes *list, u32 len, struct kpi_bytes *out)
{
	if (len > list->len)
		return -EINVAL;
	*out = (struct kpi_bytes){ list->at, len };
	list->at += len;
	list->len -= len;
	return 0;
}

static inline int holon_bytes_read(struct kpi_bytes *list, void *out, u32 len)
{
	struct kpi_bytes first;

	if (holon_bytes_split(list, len, &first))
		return -EINVAL;
	memcpy(out, first.at, len);
	return 0;
}

/* The lowest bit selects the unit, and must not set the clock back. */
static inline u32 holon_tcp_timestamp(bool is_in_us, u32 offset)
{
	return ((tcp_clock_ts(is_in_us) + offset + 2) & ~1) | is_in_us;
}

/*
 * Whether a packet from this socket is a SYN-ACK. It must be dropped without an error, because TCP
 * gives the handshake up if a retransmission fails. IPv4 names the request, and IPv6 the listener.
 */
static inline bool holon_sends_synack(const struct sock *sk)
{
	return sk && sk_listener(sk);
}

/* References to sockets. `all` is NULL until they have been listed. */
struct holon_socks {
	struct sock **all;
	u32 len;
};

/* address.c */
int holon_address_interface(struct net *net); /* its index, or 0 */
struct net *holon_address_net(const struct kpi_address *address);
bool holon_net_has_address(const struct net *net); /* does not sleep */
bool holon_net_has_plug(const struct net *net); /* does not sleep */
/* Closes the namespace's gate permanently, if it has one. Usable from any context. */
void holon_address_fence(const struct net *net);
struct net *holon_task_get_net(struct task_struct *init); /* NULL if it has exited */

/* address_plug.c */
struct holon_plug {
	struct net *net;
	struct holon_packets queue;
	wait_queue_head_t added;
	struct nf_hook_ops hooks[2];
	bool is_enabled;
};

void holon_plug_init(struct holon_plug *plug, struct net *net);
int holon_plug_enable(struct holon_plug *plug);
void holon_plug_destroy(struct holon_plug *plug);
/* Whether an outgoing packet is ARP, neighbour discovery, IGMP or MLD. */
bool holon_is_link_control(const struct sk_buff *skb, const struct nf_hook_state *state);

/* address_relay.c */
struct holon_relay {
	struct net *net;
	struct holon_packets queue;
	spinlock_t lock; /* for changes to the rest */
	bool is_active;
	unsigned long stopped_at; /* in jiffies */
	u64 successor; /* the MAC address that has announced the job's address, or 0 */
	struct delayed_work timeout;
};

void holon_relay_init(struct holon_relay *relay, struct net *net);
void holon_relay_destroy(struct holon_relay *relay);
/* These three do not sleep. A stop presents the queued packets to the gate again. */
void holon_relay_start(struct holon_relay *relay);
void holon_relay_stop(struct holon_relay *relay);
void holon_relay_stop_after(struct holon_relay *relay, unsigned long delay); /* unless it is due */
/* Waits until the relay has stopped, or until holon_relay_unload(). */
void holon_relay_wait(struct holon_relay *relay);
void holon_relay_unload(void);
void holon_relay_count(const struct sk_buff *skb, enum kpi_packet_fate fate);
/* Consumes a packet that has reached a closed gate. */
void holon_relay_take(struct holon_relay *relay, struct sk_buff *skb, bool keeps);
/* Whether a packet can pass a gate that is not closed. If not, it is consumed. */
bool holon_relay_passes(struct holon_relay *relay, struct sk_buff *skb, bool must_wait);

/* address_sockets.c */
/*
 * Takes a reference to each TCP connection of the namespace for which `wanted` holds, as far as
 * there is room, and returns how many there are. `wanted` also gets request and timewait sockets.
 */
u32 holon_tcp_collect(struct net *net, bool (*wanted)(const struct sock *), struct sock **out,
		      u32 room);
/* Likewise, for a frozen job, in which no more can appear. */
int holon_tcp_list(struct net *net, bool (*wanted)(const struct sock *), struct holon_socks *out);
void holon_socks_put(struct holon_socks *list);
bool holon_tcp_is_sending_orphan(const struct sock *sk); /* closed, but has more to send */
bool holon_tcp_is_handshake(const struct sock *sk);
bool holon_tcp_is_unaccepted(const struct sock *sk);
void holon_tcp_abort_all(struct net *net);

/* inet_dump.c */
bool holon_inet_option_moves(int level, int name);
bool holon_tcp_is_plain(const struct sock *sk);
void holon_inet_dump_addresses(const struct sock *sk, u16 family, struct kpi_inet *out);
int holon_inet_dump_state(struct sock *sk, struct kpi_inet_parts *out);

/* inet_restore.c */
union holon_inet_name {
	struct sockaddr_in four;
	struct sockaddr_in6 six;
};

/* Returns the length of the name. */
int holon_inet_name(const struct kpi_inet *it, bool of_peer, union holon_inet_name *out);
struct cred *holon_inet_owner_creds(const struct kpi_inet *it);
int holon_inet_set_options(struct socket *sock, struct kpi_bytes list);
int holon_tcp_set(struct socket *sock, int name, u32 value);
int holon_inet_queue(struct socket *sock, u8 *data, u32 len);
void holon_inet_repair_rest(struct sock *sk, const struct kpi_inet *it);

/* inet_node_dump.c */
/* A reference to the full, request or timewait socket with these names on the loopback, or NULL. */
struct sock *holon_tcp_find(const struct net *net, const struct kpi_inet *names);

/* netlink_route.c. `scratch` is a page of user memory. */
bool holon_is_route_socket(const struct sock *sk);
bool holon_route_socket_can_move(struct socket *sock);
void holon_route_socket_state(const struct sock *sk, struct kpi_inet *out);
int holon_route_socket_dump(struct socket *sock, u8 __user *scratch, struct kpi_inet *out);
int holon_route_socket_restore(struct socket *sock, const struct kpi_inet *it);

/* inet_option_key.c */
struct holon_option_key {
	unsigned long socket[14], polling[2], four[6], six[8], tcp[19];
};

/* Returns false if this kind of socket has no key. */
bool holon_inet_option_key(const struct sock *sk, struct holon_option_key *out);

/* inet_listener.c, inet_datagrams.c. A dump that does not fit returns -ENOSPC and its length. */
int holon_listener_dump(struct sock *sk, struct holon_socks *requests, struct kpi_bytes *out);
int holon_listener_restore(struct sock *sk, struct kpi_bytes list);
int holon_datagrams_dump(struct sock *sk, struct kpi_bytes *out);
int holon_datagrams_restore(struct sock *sk, struct kpi_bytes list);

/* inet_packet.c */
/* The IP header of a packet, with IPv4 addresses mapped. The layout is part of the image format. */
struct holon_inet_path {
	struct in6_addr local, peer;
	__be32 flow_label;
	u16 fragment_size;
	u8 traffic_class, hop_limit;
};

/* The destination must be an address of the namespace. Returns an ERR_PTR() on failure. */
struct sk_buff *holon_inet_packet(const struct sock *sk, const struct holon_inet_path *path,
				  struct kpi_bytes header, struct kpi_bytes data);
void holon_inet_receive(struct sk_buff *skb, int interface);

#endif
