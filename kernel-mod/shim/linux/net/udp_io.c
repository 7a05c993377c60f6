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

/*
 * The contiguous piece of a received burst that was read last. The datagrams are read in order, so
 * each search continues from there. It is kept in the control buffer of the skb.
 */
struct burst_cursor {
	const struct sk_buff *skb; /* the head, or a member of its frag_list */
	const u8 *data; /* NULL if the piece is not mapped */
	unsigned int start, end; /* its offsets in the burst */
	unsigned int next_frag;
};

static_assert(sizeof(struct burst_cursor) <= sizeof_field(struct sk_buff, cb));

static struct burst_cursor *cursor_of(struct sk_buff *skb)
{
	return (struct burst_cursor *)skb->cb;
}

/* Points the cursor at the linear data of an skb, which is at offset `start` in the burst. */
static void cursor_enter(struct burst_cursor *at, const struct sk_buff *skb, unsigned int start)
{
	*at = (struct burst_cursor){
		.skb = skb,
		.data = skb->data,
		.start = start,
		.end = start + skb_headlen(skb),
	};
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
	cursor_enter(cursor_of(skb), skb, 0);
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

/* Moves on to the next contiguous piece. Returns false at the end of the burst. */
static bool cursor_advance(struct burst_cursor *at, const struct sk_buff *head)
{
	const struct sk_buff *next;

	if (at->next_frag < skb_shinfo(at->skb)->nr_frags) {
		const skb_frag_t *frag = &skb_shinfo(at->skb)->frags[at->next_frag++];

		at->data = skb_frag_address_safe(frag);
		at->start = at->end;
		at->end += skb_frag_size(frag);
		return true;
	}
	/* The caller leaves nested lists to skb_copy_bits(). */
	if (at->skb != head && skb_has_frag_list(at->skb))
		return false;
	next = at->skb == head ? skb_shinfo(head)->frag_list : at->skb->next;
	if (!next)
		return false;
	cursor_enter(at, next, at->end);
	return true;
}

const u8 *kpi_burst_bytes(struct kpi_burst *burst, size_t offset, u8 *buf, size_t len)
{
	struct sk_buff *skb = (struct sk_buff *)burst;
	struct burst_cursor *at = cursor_of(skb);

	if (offset > skb->len || len > skb->len - offset)
		return NULL;
	if (offset < at->start)
		cursor_enter(at, skb, 0);
	while (offset >= at->end) {
		if (!cursor_advance(at, skb))
			break;
	}
	if (at->data && offset + len <= at->end)
		return at->data + (offset - at->start);
	return skb_copy_bits(skb, offset, buf, len) ? NULL : buf;
}

bool kpi_udp_readable(struct kpi_udp *u)
{
	return !skb_queue_empty_lockless(&u->sock->sk->sk_receive_queue) ||
	       !skb_queue_empty_lockless(&udp_sk(u->sock->sk)->reader_queue);
}
