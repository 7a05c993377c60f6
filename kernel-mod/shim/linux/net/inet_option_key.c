// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Recognizes TCP connections with the same options, which is what most of a server's have. Reading
 * the options of one socket takes about a hundred calls. The key has every field behind an
 * INET_OPTION() of inet_dump.c, and a scenario tries every option number.
 */
#include "address.h"

#define OPTION_KEY_SET(to, ...) do { \
	const unsigned long fields[] = { __VA_ARGS__ }; \
	static_assert(sizeof(fields) == sizeof(to)); \
	memcpy(to, fields, sizeof(to)); \
} while (0)

bool holon_inet_option_key(const struct sock *sk, struct holon_option_key *out)
{
	const struct inet_connection_sock *icsk = inet_csk(sk);
	const struct ipv6_pinfo *six = inet6_sk(sk);
	const struct inet_sock *inet = inet_sk(sk);
	const struct tcp_sock *tp = tcp_sk(sk);

	if (!sk_is_tcp(sk) || !inet->inet_dport || rcu_access_pointer(inet->inet_opt))
		return false;
	memset(out, 0, sizeof(*out));
	OPTION_KEY_SET(out->socket, sk->sk_family, sk->sk_flags, sk->sk_reuseport,
		       sk->sk_no_check_tx, sk->sk_priority, sk->sk_lingertime, sk->sk_rcvtimeo,
		       sk->sk_sndtimeo, sk->sk_rcvlowat, sk->sk_mark, sk->sk_peek_off,
		       sk->sk_bound_dev_if, sk->sk_max_pacing_rate, sk->sk_txrehash);
#ifdef CONFIG_NET_RX_BUSY_POLL
	OPTION_KEY_SET(out->polling, sk->sk_ll_usec, sk->sk_prefer_busy_poll);
#endif
	OPTION_KEY_SET(out->four, inet->inet_flags, inet->uc_ttl, inet->min_ttl, inet->pmtudisc,
		       inet->tos, inet->local_port_range);
	if (six)
		OPTION_KEY_SET(out->six, sk->sk_ipv6only, six->rxopt.all, six->tclass,
			       six->hop_limit, six->pmtudisc, six->srcprefs, six->min_hopcount,
			       six->frag_size);
	OPTION_KEY_SET(out->tcp, tp->nonagle & (TCP_NAGLE_OFF | TCP_NAGLE_CORK), tp->keepalive_time,
		       tp->keepalive_intvl, tp->keepalive_probes, icsk->icsk_syn_retries,
		       tp->linger2, icsk->icsk_accept_queue.rskq_defer_accept,
		       (unsigned long)icsk->icsk_ca_ops, tp->thin_lto, icsk->icsk_user_timeout,
		       icsk->icsk_accept_queue.fastopenq.max_qlen, tp->fastopen_no_cookie,
		       tp->tcp_tx_delay, tp->notsent_lowat, tp->recvmsg_inq, tp->save_syn,
		       icsk->icsk_rto_max, icsk->icsk_rto_min, icsk->icsk_delack_max);
	return true;
}
