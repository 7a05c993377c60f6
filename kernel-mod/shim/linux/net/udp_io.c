// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Sends and receives datagrams on a kernel UDP socket. */
#include <linux/ip.h>
#include <linux/mm.h>
#include <linux/sched.h>
#include <linux/sizes.h>
#include <linux/skbuff.h>
#include <linux/slab.h>
#include <linux/udp.h>
#include <net/udp.h>

#include "udp.h"

/* An array of kpi_iovec is cast to an array of kvec. */
static_assert(sizeof(struct kpi_iovec) == sizeof(struct kvec));
static_assert(offsetof(struct kpi_iovec, base) == offsetof(struct kvec, iov_base));
static_assert(offsetof(struct kpi_iovec, len) == offsetof(struct kvec, iov_len));

/* Large enough for the longest burst. */
#define BURST_ORDER get_order(SZ_64K)

struct kpi_udp_scratch {
	/*
	 * Bursts are copied into `buffer`, which avoids allocating and zeroing pages. It can be
	 * reused once no skb refers to it. While it is busy, or if it could not be allocated, the
	 * network stack refills `frag` as usual.
	 */
	struct page *buffer;
	struct page_frag frag;
};

static struct msghdr udp_msghdr(struct sockaddr_in *to)
{
	return (struct msghdr){
		.msg_name = to,
		.msg_namelen = sizeof(*to),
		.msg_flags = MSG_DONTWAIT | MSG_NOSIGNAL,
	};
}

static int send_iov(struct kpi_udp *u, struct msghdr *msg, const struct kpi_iovec *iov, size_t n)
{
	size_t len = 0, i;
	int rc;

	for (i = 0; i < n; i++)
		len += iov[i].len;
	rc = kernel_sendmsg(u->sock, msg, (struct kvec *)iov, n, len);
	return rc < 0 ? rc : 0;
}

int kpi_udp_send(struct kpi_udp *u, u32 addr_be, u16 port, const struct kpi_iovec *iov, size_t n)
{
	struct sockaddr_in to = kpi_udp_ipv4(addr_be, port);
	struct msghdr msg = udp_msghdr(&to);

	return send_iov(u, &msg, iov, n);
}

struct kpi_udp_scratch *kpi_udp_scratch_new(void)
{
	struct kpi_udp_scratch *scratch = kzalloc(sizeof(*scratch), GFP_KERNEL);

	if (scratch)
		scratch->buffer = alloc_pages(GFP_KERNEL | __GFP_COMP | __GFP_NOWARN |
					      __GFP_NORETRY, BURST_ORDER);
	return scratch;
}

void kpi_udp_scratch_free(struct kpi_udp_scratch *scratch)
{
	if (scratch->frag.page)
		put_page(scratch->frag.page);
	if (scratch->buffer)
		put_page(scratch->buffer);
	kfree(scratch);
}

/*
 * Installs the buffer as task_frag if it is idle. task_frag needs its own reference, because the
 * network stack drops one when the page is full.
 */
static bool install_burst_buffer(struct kpi_udp_scratch *scratch)
{
	if (!scratch->buffer || page_ref_count(scratch->buffer) != 1)
		return false;
	get_page(scratch->buffer);
	current->task_frag = (struct page_frag){ .page = scratch->buffer, .size = SZ_64K };
	return true;
}

/*
 * UDP builds bursts in current->task_frag. The task may have faulted in the middle of its own
 * sendmsg(), which is using that too, so task_frag is replaced during the send.
 */
int kpi_udp_send_burst(struct kpi_udp *u, struct kpi_udp_scratch *scratch, u32 addr_be, u16 port,
		       const struct kpi_iovec *iov, size_t n, u16 segment_len)
{
	u8 control[CMSG_SPACE(sizeof(u16))] __aligned(sizeof(size_t)) = {};
	struct cmsghdr *cmsg = (struct cmsghdr *)control;
	struct sockaddr_in to = kpi_udp_ipv4(addr_be, port);
	struct msghdr msg = udp_msghdr(&to);
	struct page_frag saved = current->task_frag;
	bool uses_buffer;
	int rc;

	cmsg->cmsg_level = SOL_UDP;
	cmsg->cmsg_type = UDP_SEGMENT;
	cmsg->cmsg_len = CMSG_LEN(sizeof(u16));
	memcpy(CMSG_DATA(cmsg), &segment_len, sizeof(u16));
	msg.msg_control = control;
	msg.msg_controllen = sizeof(control);
	uses_buffer = install_burst_buffer(scratch);
	if (!uses_buffer)
		current->task_frag = scratch->frag;
	rc = send_iov(u, &msg, iov, n);
	if (!uses_buffer)
		scratch->frag = current->task_frag;
	else if (current->task_frag.page)
		put_page(current->task_frag.page);
	current->task_frag = saved;
	return rc;
}

/* Verifies the checksum of a single datagram. GRO has already verified those of a burst. */
int kpi_udp_recv(struct kpi_udp *u, struct kpi_received *received)
{
	struct sk_buff *skb;
	int rc;

	skb = skb_recv_udp(u->sock->sk, MSG_DONTWAIT, &rc);
	if (!skb)
		return rc;
	if (skb_checksum_complete(skb)) {
		kfree_skb(skb);
		return -EBADMSG;
	}
	*received = (struct kpi_received){
		.burst = (struct kpi_burst *)skb,
		.len = skb->len,
		.segment_len = skb_is_gso(skb) ? skb_shinfo(skb)->gso_size : 0,
		.addr_be = (__force u32)ip_hdr(skb)->saddr,
		.port = ntohs(udp_hdr(skb)->source),
	};
	return 0;
}

void kpi_burst_free(struct kpi_burst *burst)
{
	consume_skb((struct sk_buff *)burst);
}

/* Finds a range in the linear data or in one page fragment, or returns NULL. Ignores frag_list. */
static const u8 *skb_contiguous_range(const struct sk_buff *skb, size_t offset, size_t len)
{
	size_t end = skb_headlen(skb);
	int i;

	if (offset + len <= end)
		return skb->data + offset;
	for (i = 0; offset >= end && i < skb_shinfo(skb)->nr_frags; i++) {
		const skb_frag_t *frag = &skb_shinfo(skb)->frags[i];
		const u8 *data = skb_frag_address_safe(frag);

		offset -= end;
		end = skb_frag_size(frag);
		if (data && offset + len <= end)
			return data + offset;
	}
	return NULL;
}

const u8 *kpi_burst_bytes(const struct kpi_burst *burst, size_t offset, u8 *buf, size_t len)
{
	const struct sk_buff *skb = (const struct sk_buff *)burst;
	const struct sk_buff *each;
	size_t start = skb_pagelen(skb);
	const u8 *data;

	if (offset > skb->len || len > skb->len - offset)
		return NULL;
	data = skb_contiguous_range(skb, offset, len);
	skb_walk_frags(skb, each) {
		if (data || offset < start)
			break;
		if (offset + len <= start + each->len)
			data = skb_contiguous_range(each, offset - start, len);
		start += each->len;
	}
	if (data)
		return data;
	return skb_copy_bits(skb, offset, buf, len) ? NULL : buf;
}

bool kpi_udp_readable(struct kpi_udp *u)
{
	return !skb_queue_empty_lockless(&u->sock->sk->sk_receive_queue) ||
	       !skb_queue_empty_lockless(&udp_sk(u->sock->sk)->reader_queue);
}
