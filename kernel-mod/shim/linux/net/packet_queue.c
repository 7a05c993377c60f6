// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* See packet_queue.h. */
#include "packet_queue.h"

static bool packets_can_leave(const struct holon_packets *queue)
{
	const u32 len = skb_queue_len(&queue->list);

	return len && queue->next - len < queue->released;
}

static struct sk_buff *packets_take(struct holon_packets *queue)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	return packets_can_leave(queue) ? __skb_dequeue(&queue->list) : NULL;
}

static void packets_deliver(struct work_struct *work)
{
	struct holon_packets *queue = container_of(work, struct holon_packets, work);
	struct sk_buff *skb;

	while ((skb = packets_take(queue))) {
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

	*queue = (struct holon_packets){ .deliver = deliver, .released = U64_MAX };
	/* No queue takes a packet in each nanosecond. */
	queue->next = ktime_get_ns();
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
	if (queue->next++ < queue->released)
		queue_work(system_highpri_wq, &queue->work);
	return true;
}

void holon_packets_plug(struct holon_packets *queue)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	queue->released = 0;
}

void holon_packets_unplug(struct holon_packets *queue)
{
	holon_packets_release(queue, U64_MAX);
}

bool holon_packets_is_plugged(struct holon_packets *queue)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	return queue->released != U64_MAX;
}

u64 holon_packets_mark(struct holon_packets *queue)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	return queue->next;
}

bool holon_packets_release(struct holon_packets *queue, u64 mark)
{
	guard(spinlock_irqsave)(&queue->list.lock);
	queue->released = max(queue->released, mark);
	if (packets_can_leave(queue))
		queue_work(system_highpri_wq, &queue->work);
	return !skb_queue_empty(&queue->list) && queue->next > queue->released;
}

void holon_packets_discard(struct holon_packets *queue)
{
	struct sk_buff *skb;

	while ((skb = skb_dequeue(&queue->list))) {
		atomic_sub(skb->truesize, &queue->bytes);
		kfree_skb(skb);
	}
}

void holon_packets_flush(struct holon_packets *queue)
{
	flush_work(&queue->work);
}
