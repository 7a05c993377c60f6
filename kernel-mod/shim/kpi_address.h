/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * Jobs with an IP address of their own: the gate of their network namespace, and the state of their
 * TCP and UDP sockets. Included by kpi.h. The functions are described in kapi/src/net/address.rs.
 */
#ifndef HOLON_KPI_ADDRESS_H
#define HOLON_KPI_ADDRESS_H

/* --- the gate (net/address.c) --- */

struct kpi_address;

enum kpi_gate {
	KPI_GATE_CLOSED, /* the address is on another node, and no packet passes */
	KPI_GATE_DRAINING, /* no new connection or datagram comes in */
	KPI_GATE_OPEN,
};

struct kpi_backlog {
	u32 handshakes; /* connections that a client has begun */
	u32 unaccepted; /* connections that wait for accept(2) */
	u32 datagrams; /* UDP sockets with unread data */
};

enum kpi_packet_fate {
	KPI_PACKET_HELD,
	KPI_PACKET_FORWARDED,
	KPI_PACKET_REPLAYED,
	KPI_PACKET_DROPPED,
	KPI_PACKET_COLLECTED,
	KPI_PACKET_FATES,
};

int kpi_address_new(struct task_struct *init, enum kpi_gate gate, struct kpi_address **out);
void kpi_address_free(struct kpi_address *address);
enum kpi_gate kpi_address_gate(const struct kpi_address *address);
/* Keeps the gate closed after that time, whatever it is set to. 0 cancels this. */
void kpi_address_expire(struct kpi_address *address, u64 after_ns);
void kpi_address_set_gate(struct kpi_address *address, enum kpi_gate gate);
void kpi_address_collect(struct kpi_address *address);
void kpi_address_hold_for(struct kpi_address *address, u64 ns);
int kpi_address_plug(struct kpi_address *address);
void kpi_address_set_staying(struct kpi_address *address, bool is_staying);
u64 kpi_address_mark(struct kpi_address *address);
bool kpi_address_release_held(struct kpi_address *address, u64 mark);
void kpi_address_wait_held(struct kpi_address *address, u64 ns);
void kpi_address_discard_held(struct kpi_address *address);
void kpi_address_synchronize(void);
void kpi_address_unload(void);
u64 kpi_address_packets(enum kpi_packet_fate fate); /* in net/address_relay.c */
void kpi_address_announce(struct kpi_address *address);
bool kpi_address_backlog_can_move(const struct kpi_address *address); /* in net/inet_listener.c */
void kpi_address_purge(const struct kpi_address *address);
bool kpi_address_has(const struct kpi_address *address, struct kpi_file *file);
/* These two are in net/address_sockets.c. */
void kpi_address_backlog(const struct kpi_address *address, struct kpi_backlog *out);
bool kpi_address_has_sent_cookies(const struct kpi_address *address);
/* In net/address_strays.c. */
bool kpi_address_has_strays(const struct kpi_address *address, struct task_struct *root);
bool kpi_job_has_others(struct task_struct *root); /* in task/job_namespaces.c */

/* --- sockets (net/inet_dump.c, net/inet_restore.c) --- */

/* The layout is part of the image format: see ckpt::object::fd::inet. Ports are big-endian. */
struct kpi_inet {
	u8 local[16], peer[16];
	u16 local_port, peer_port;
	u16 family, protocol;
	u32 user, group;
	u32 state, socket_state; /* TCP_*, SS_* */
	u8 shutdown;
	/* Cluster version 8 sends zeros for these three, and ignores them. */
	u8 ecn_flags, has_window_clamp;
	u8 is_confined; /* it is created as the caller, without further capabilities */
	u32 error, reuse, locks;
	u32 send_buffer, receive_buffer;
	u32 limit; /* the backlog of a listener, or the window clamp of a connection */
	/* The rest is for TCP. The sequence numbers are those of the first queued bytes. */
	u32 send_seq, receive_seq;
	u32 in_flight; /* bytes of the send queue that have been sent */
	u32 has_fin; /* the peer has closed its side */
	u32 send_wl1, send_window, max_window, receive_window, receive_wup;
	u32 user_mss, mss_clamp, send_scale, receive_scale;
	u32 has_scale, has_sack, has_timestamps, timestamp;
	u32 srtt_us, rttvar_us, rto_us;
};

/* A socket, as three buffers and its fixed state. The lengths are capacities for a dump. */
struct kpi_inet_parts {
	struct kpi_inet state;
	struct kpi_bytes options, unread, unsent;
};

#define KPI_INET_OPTIONS_MAX 2048

struct kpi_inet_dumper;

bool kpi_inet_can_move(struct kpi_file *file);
/* `address` is NULL for the sockets of the node's network. */
int kpi_inet_dumper_new(const struct kpi_address *address, struct task_struct *init,
			struct kpi_inet_dumper **out);
void kpi_inet_dumper_free(struct kpi_inet_dumper *dumper);
/* -ENOSPC with the needed lengths if a buffer is too short. */
int kpi_inet_dump(struct kpi_inet_dumper *dumper, struct kpi_file *file,
		  struct kpi_inet_parts *out);
/* Likewise for one of the connections that have been closed, but have more to send. */
u32 kpi_inet_orphans(const struct kpi_inet_dumper *dumper);
int kpi_inet_dump_orphan(struct kpi_inet_dumper *dumper, u32 index, struct kpi_inet_parts *out);
bool kpi_inet_is_valid(const struct kpi_inet_parts *parts);
int kpi_inet_restore(const struct kpi_address *address, const struct kpi_inet_parts *parts,
		     struct kpi_file **out);

/*
 * --- sockets of the node's network (net/inet_node_dump.c, net/inet_node_restore.c) ---
 *
 * These are described in kapi/src/net/node_socket.rs.
 */

/* Who has one end of a TCP connection. */
enum kpi_inet_holder {
	KPI_INET_NOBODY, /* there is no such socket, or only its TIME_WAIT state */
	KPI_INET_OPEN,
	KPI_INET_CLOSED,
	KPI_INET_UNACCEPTED,
	KPI_INET_HALF_OPEN,
};

struct kpi_inet_end {
	struct kpi_inet_parts parts;
	u64 holder; /* enum kpi_inet_holder */
	struct kpi_file *file; /* out: NULL if it is unaccepted */
};

bool kpi_inet_is_in_network_of(struct kpi_file *file, struct task_struct *init);
bool kpi_inet_is_bound_to_device(struct kpi_file *file);
bool kpi_inet_needs_capability(struct kpi_file *file);
int kpi_inet_state(struct kpi_file *file, struct kpi_inet *out);
int kpi_inet_dump_backlog(struct kpi_file *file, struct kpi_inet_parts *out);
enum kpi_inet_holder kpi_inet_find(struct kpi_file *beside, const struct kpi_inet *names,
				   u64 *identity);
int kpi_inet_dump_unheld(struct kpi_file *beside, const struct kpi_inet *names,
			 struct kpi_inet_parts *out);
void kpi_inet_reset_on_close(void);
/* An address has 16 bytes, and is mapped if it is one of IPv4. */
bool kpi_inet_has_address(struct task_struct *task, const u8 *address);
bool kpi_inet_address(struct task_struct *task, u32 index, u8 *address);
bool kpi_inet_address_beside(struct task_struct *task, u8 *address);

/* An address that a job has used on a former home, and the one that stands for it here. */
struct kpi_former_address {
	u8 former[16], present[16];
};

/* In net/inet_former.c. The first concerns the caller's job. */
int kpi_former_set(const struct kpi_former_address *all, u32 count);
bool kpi_former_get(struct task_struct *task, u32 index, u8 *address);

/* What kpi_inet_finish() has to set, besides the socket's state. */
struct kpi_inet_later {
	u8 deferral;
	bool clears_reuseport;
};

#define KPI_INET_PORT_SET_LEN 8192

int kpi_inet_end_time_wait(const u8 *ports, bool is_trusted);
int kpi_inet_create(const struct kpi_inet_parts *parts, bool shares_port,
		    struct kpi_inet_later *later, struct kpi_file **out);
void kpi_inet_share_port(struct kpi_file *file, struct kpi_inet_later *later);
int kpi_inet_connect(struct kpi_inet_end *client, struct kpi_inet_end *server);
void kpi_inet_finish(struct kpi_file *file, const struct kpi_inet *state,
		     const struct kpi_inet_later *later);

#endif
