/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* Declarations shared by address.c and the inet_*.c files. */
#ifndef HOLON_ADDRESS_SHIM_H
#define HOLON_ADDRESS_SHIM_H

#include <net/tcp.h>
#include <net/udp.h>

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

/* address.c */
struct net *holon_address_net(const struct kpi_address *address);
bool holon_net_has_address(const struct net *net); /* does not sleep */
/* Closes the namespace's gate permanently, if it has one. Usable from any context. */
void holon_address_fence(const struct net *net);
struct net *holon_task_get_net(struct task_struct *init); /* NULL if it has exited */
/*
 * Takes a reference to each TCP connection of the namespace for which `wanted` holds, as far as
 * there is room, and returns how many there are. `wanted` also gets request and timewait sockets.
 */
u32 holon_tcp_collect(struct net *net, bool (*wanted)(const struct sock *), struct sock **out,
		      u32 room);
bool holon_tcp_is_sending_orphan(const struct sock *sk); /* closed, but has more to send */

/* inet_dump.c */
bool holon_inet_option_moves(int level, int name);

#endif
