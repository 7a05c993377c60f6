/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * A bounded queue that holds packets while it is plugged, and otherwise passes them to a function,
 * in order. Only holon_packets_flush() and holon_packets_destroy() sleep.
 */
#ifndef HOLON_PACKET_QUEUE_H
#define HOLON_PACKET_QUEUE_H

#include <linux/skbuff.h>
#include <linux/workqueue.h>

struct holon_packets {
	struct sk_buff_head list;
	atomic_t bytes; /* includes the packet that is being delivered */
	/* Packets are numbered consecutively. The lock of the list protects these two. */
	u64 next; /* the number of the next one that is added */
	u64 released; /* those with a lower number may leave */
	struct work_struct work;
	/* Consumes a packet. Runs under RCU, with bottom halves disabled. */
	void (*deliver)(struct holon_packets *queue, struct sk_buff *skb);
};

void holon_packets_init(struct holon_packets *queue,
			void (*deliver)(struct holon_packets *, struct sk_buff *));
/* Frees the remaining packets. Nothing may add any from now on. */
void holon_packets_destroy(struct holon_packets *queue);
/* Takes the packet, unless the queue would then use more than `limit` bytes of memory. */
bool holon_packets_add(struct holon_packets *queue, struct sk_buff *skb, int limit);
/* A packet that is being delivered is not stopped. */
void holon_packets_plug(struct holon_packets *queue);
void holon_packets_unplug(struct holon_packets *queue);
bool holon_packets_is_plugged(struct holon_packets *queue);
/* Returns a mark for the packets so far. It is above the marks of all queues that have gone. */
u64 holon_packets_mark(struct holon_packets *queue);
/* Lets the packets before a mark leave a plugged queue. Returns whether others remain held. */
bool holon_packets_release(struct holon_packets *queue, u64 mark);
void holon_packets_discard(struct holon_packets *queue);
/* Waits until the released packets have been delivered. */
void holon_packets_flush(struct holon_packets *queue);

/* Whether a packet can bypass the queue without overtaking another. */
static inline bool holon_packets_is_empty(const struct holon_packets *queue)
{
	return !atomic_read(&queue->bytes);
}

#endif
