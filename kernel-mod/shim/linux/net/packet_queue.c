// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* See packet_queue.h. */
#include "packet_queue.h"

static void packets_deliver(struct work_struct *work)
{
	struct holon_packets *queue = container_of(work, struct holon_packets, work);
	struct sk_buff *skb;

	while (!READ_ONCE(queue->is_plugged) && (skb = skb_dequeue(&queue->list))) {
		const int size = skb->truesize;

		local_bh_disable();
		scoped_guard(rcu)
			queue->deliver(queue, skb);
		atomic_sub(size, &queue->bytes);
		local_bh_enable();
		cond_resched();
	}
}

void holon_packets_init(struct holon_packets *queue,
			void (*deliver)(struct holon_packets *, struct sk_buff *))
{
	static struct lock_class_key class;

	*queue = (struct holon_packets){ .deliver = deliver };
	skb_queue_head_init_class(&queue->list, &class);
	INIT_WORK(&queue->work, packets_deliver);
}

void holon_packets_destroy(struct holon_packets *queue)
{
	disable_work_sync(&queue->work);
	skb_queue_purge(&queue->list);
}

bool holon_packets_add(struct holon_packets *queue, struct sk_buff *skb, int limit)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	if (atomic_read(&queue->bytes) + skb->truesize > limit)
		return false;
	atomic_add(skb->truesize, &queue->bytes);
	__skb_queue_tail(&queue->list, skb);
	if (!READ_ONCE(queue->is_plugged))
		queue_work(system_highpri_wq, &queue->work);
	return true;
}

void holon_packets_plug(struct holon_packets *queue)
{
	WRITE_ONCE(queue->is_plugged, true);
}

void holon_packets_unplug(struct holon_packets *queue)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	WRITE_ONCE(queue->is_plugged, false);
	if (!skb_queue_empty(&queue->list))
		queue_work(system_highpri_wq, &queue->work);
}
