/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The interface between Holon's Rust code and the kernel.
 *
 * - kpi_* functions are implemented by the shims in linux/, and called from Rust.
 * - kapi_* functions are implemented by the crate kapi, and called by the shims.
 *
 * Functions return 0 or a negative errno unless stated otherwise. Handles are opaque. bindgen reads
 * this file without the kernel's headers, and defines __BINDGEN__.
 */
#ifndef HOLON_KPI_H
#define HOLON_KPI_H

#ifdef __BINDGEN__
typedef unsigned char u8;
typedef unsigned short u16;
typedef unsigned int u32;
typedef unsigned long long u64;
typedef int s32;
typedef long long s64;
typedef unsigned long size_t;
typedef _Bool bool;
#else
#include <linux/types.h>
#endif

/* --- module --- */

enum kapi_event {
	KAPI_LOAD = 0,
	KAPI_SHUTDOWN = 1, /* reboot or power-off */
	KAPI_UNLOAD = 2, /* the module is not pinned, and no file is open */
};

int kapi_module_event(u32 event);

bool kpi_module_get(void); /* pins the module; false if it is being unloaded */
void kpi_module_put(void);
void kpi_bug(void) __attribute__((noreturn)); /* last resort: ends the calling task */
const char *kpi_kernel_release(void);
/* Writes a C string with one word, followed by a space, for each feature that the kernel lacks. */
void kpi_fallbacks(u8 *out, size_t len);

/* --- log --- */

void kpi_log(u32 level, const u8 *text, size_t len); /* level: 3 err, 4 warn, 6 info, 7 debug */

/* --- alloc --- */

void *kpi_alloc(size_t size, bool zeroed); /* may sleep; aligned to size's lowest set bit */
void *kpi_alloc_nowait(size_t size); /* never sleeps or uses the reserves */
void *kpi_realloc(void *old, size_t size);
void kpi_free(const void *p);
u32 kpi_noreclaim_enter(void); /* sets PF_MEMALLOC, so allocations may use the reserves */
void kpi_noreclaim_exit(u32 cookie);
/* The bytes available to programs without swapping, and total RAM. */
u64 kpi_memory_available(void);
u64 kpi_memory_total(void);
/* The pages on the file LRU lists, and the file page refaults since boot. */
u64 kpi_memory_file_pages(void);
u64 kpi_memory_file_refaults(void);

/* --- lock --- */

struct kpi_mutex;
struct kpi_spinlock;
#define KPI_LOCK_KEY_LEN 32

struct kpi_mutex *kpi_mutex_new(const char *name, void *key);
void kpi_mutex_free(struct kpi_mutex *m);
void kpi_mutex_lock(struct kpi_mutex *m);
bool kpi_mutex_trylock(struct kpi_mutex *m);
int kpi_mutex_lock_killable(struct kpi_mutex *m);
void kpi_mutex_unlock(struct kpi_mutex *m);

struct kpi_spinlock *kpi_spin_new(const char *name, void *key);
void kpi_spin_free(struct kpi_spinlock *l);
u64 kpi_spin_lock(struct kpi_spinlock *l); /* disables interrupts; returns the saved flags */
void kpi_spin_unlock(struct kpi_spinlock *l, u64 flags);

/* A mutex with priority inheritance. */
struct kpi_rt_mutex;
struct kpi_rt_mutex *kpi_rt_mutex_new(const char *name, void *key);
void kpi_rt_mutex_free(struct kpi_rt_mutex *m);
void kpi_rt_mutex_lock(struct kpi_rt_mutex *m);
void kpi_rt_mutex_unlock(struct kpi_rt_mutex *m);

/* --- wait --- */

struct kpi_waitq;
enum kpi_wait_mode {
	KPI_WAIT_KILLABLE = 0,
	KPI_WAIT_INTERRUPTIBLE = 1,
	KPI_WAIT_IDLE = 2, /* ignores signals, and does not count as load */
	KPI_WAIT_UNFREEZABLE = 3, /* killable, but cannot be frozen */
};

struct kpi_waitq *kpi_waitq_new(void);
void kpi_waitq_free(struct kpi_waitq *q);
void kpi_waitq_wake_all(struct kpi_waitq *q);
void kpi_waitq_wake_one(struct kpi_waitq *q);
/* Returns 1 if cond holds, 0 on timeout, or -ERESTARTSYS. A timeout_ns of ~0 waits forever. */
int kpi_waitq_wait(struct kpi_waitq *q, u32 mode, u64 timeout_ns, bool (*cond)(void *), void *arg);
/* Killable. kpi_waitq_wake_one() wakes only one of these waiters. */
int kpi_waitq_wait_exclusive(struct kpi_waitq *q, bool (*cond)(void *), void *arg);

/* --- thread --- */

struct kpi_thread;
int kpi_thread_run(const char *name, int (*fn)(void *), void *arg, struct kpi_thread **out);
int kpi_thread_stop(struct kpi_thread *t); /* waits for it to exit, and returns its result */
void kpi_thread_set_realtime(struct kpi_thread *t); /* the lowest SCHED_FIFO priority */
void kpi_thread_set_nice(struct kpi_thread *t, s32 nice); /* -20 .. 19 */
bool kpi_thread_should_stop(void);
bool kpi_fatal_signal_pending(void);
bool kpi_signal_pending(void);
bool kpi_is_reclaiming(void); /* kswapd, or a user task in direct reclaim */
u32 kpi_current_process(void);
bool kpi_capable(u32 cap);
void kpi_cond_resched(void);

struct kpi_workqueue;
struct kpi_workqueue *kpi_workqueue_new(const char *name, u32 active_max);
void kpi_workqueue_free(struct kpi_workqueue *q); /* waits for all queued items */
void kpi_workqueue_flush(struct kpi_workqueue *q);
int kpi_workqueue_push(struct kpi_workqueue *q, void *data);
void kapi_work_run(void *data);

/* --- clock, random --- */

u64 kpi_clock_ns(void); /* monotonic */
void kpi_random(u8 *out, size_t len);

/* --- uaccess --- */

int kpi_copy_from_user(void *dst, u64 src, size_t len);
int kpi_copy_to_user(u64 dst, const void *src, size_t len);

/* --- chardev --- */

struct kpi_file; /* struct file */
struct kpi_poll; /* struct poll_table_struct */

int kpi_chardev_register(void);
void kpi_chardev_unregister(void);
void kpi_poll_wait(struct kpi_file *file, struct kpi_poll *poll, struct kpi_waitq *q);

int kapi_chardev_open(void **handle);
void kapi_chardev_release(void *handle);
s64 kapi_chardev_ioctl(void *handle, u32 cmd, u64 arg);
s64 kapi_chardev_read(void *handle, u64 buf, size_t len, bool nonblock);
u32 kapi_chardev_poll(void *handle, struct kpi_file *file, struct kpi_poll *poll); /* EPOLL* */

/* --- sysctl --- */

enum kpi_sysctl_kind {
	KPI_SYSCTL_COUNTER = 0, /* data: a u64, read only */
	KPI_SYSCTL_TUNABLE = 1, /* data: a u64 within min and max, writable by root */
	KPI_SYSCTL_TEXT = 2, /* data: passed to kapi_sysctl_text, read only */
	KPI_SYSCTL_SECRET = 3, /* like TEXT, but readable only by root */
};

struct kpi_sysctl {
	const char *name;
	void *data;
	u64 min;
	u64 max;
	u32 kind;
	void *on_write; /* if not NULL: passed to kapi_sysctl_set after each write */
};

struct kpi_sysctl_table;
/* Copies the entries; names, data and bounds stay the caller's and must outlive the table. */
struct kpi_sysctl_table *kpi_sysctl_register(const char *path, const struct kpi_sysctl *entries,
					     size_t count);
void kpi_sysctl_unregister(struct kpi_sysctl_table *t);
size_t kapi_sysctl_text(void *data, u8 *out, size_t len);
void kapi_sysctl_set(void *on_write);

/* --- net --- */

struct kpi_udp;
struct kpi_iovec {
	const void *base;
	size_t len;
};

/*
 * Binds a socket in the initial network namespace, and to the interface ifindex unless that is 0.
 * The port is in host byte order. Sending and receiving fail instead of sleeping, and may use the
 * emergency memory reserves.
 */
int kpi_udp_open(u32 addr_be, u16 port, int ifindex, struct kpi_waitq *readable,
		 struct kpi_udp **out);
void kpi_udp_set_address(struct kpi_udp *u, u32 addr_be);
/* Sets the DSCP and the socket priority, so that packets can overtake bulk traffic. */
void kpi_udp_mark_urgent(struct kpi_udp *u);
/* Sets whether sends may use the emergency reserves. Initially they may. */
void kpi_udp_use_reserves(struct kpi_udp *u, bool on);
void kpi_udp_close(struct kpi_udp *u);
bool kpi_port_is_privileged(u16 port); /* under the current sysctl settings */
int kpi_udp_send(struct kpi_udp *u, u32 addr_be, u16 port, const struct kpi_iovec *iov, size_t n);
/*
 * A burst consists of datagrams of segment_len bytes, of which the last may be shorter. A scratch
 * buffer serves one send at a time.
 */
struct kpi_udp_scratch;
struct kpi_udp_scratch *kpi_udp_scratch_new(void);
void kpi_udp_scratch_free(struct kpi_udp_scratch *scratch);
int kpi_udp_send_burst(struct kpi_udp *u, struct kpi_udp_scratch *scratch, u32 addr_be, u16 port,
		       const struct kpi_iovec *iov, size_t n, u16 segment_len);
struct kpi_burst;
struct kpi_received {
	struct kpi_burst *burst;
	size_t len;
	u32 addr_be;
	u16 port;
	u16 segment_len; /* of each datagram but the last; 0 for a single datagram */
};
/* Dequeues one datagram or GRO burst without copying. Returns -EBADMSG for a bad checksum. */
int kpi_udp_recv(struct kpi_udp *u, struct kpi_received *received);
void kpi_burst_free(struct kpi_burst *burst);
/*
 * Points into the skb if the range is contiguous, or else copies it to buf. NULL if out of range.
 */
const u8 *kpi_burst_bytes(struct kpi_burst *burst, size_t offset, u8 *buf, size_t len);
bool kpi_udp_readable(struct kpi_udp *u);
/*
 * Enables or disables the hook that passes each datagram to kapi_udp_packet() before it is queued.
 * Enabling turns GRO off. Disabling waits for running calls.
 */
int kpi_udp_enable_rx_hook(struct kpi_udp *u, bool on);
struct kpi_packet;
/* Runs in softirq context. Returns true to consume the datagram, or false to queue it. */
bool kapi_udp_packet(const struct kpi_packet *packet, size_t len, u32 addr_be, u16 port);
/* Copies part of the UDP payload. Returns false if it is out of range. */
bool kpi_packet_copy(const struct kpi_packet *packet, size_t offset, u8 *out, size_t len);
/* Returns the MTU of the route, or a negative errno. */
int kpi_udp_route_mtu(struct kpi_udp *u, u32 addr_be);
/*
 * Lets only root and the kernel send through an interface, and blocks forwarding to it. Freeing the
 * filter takes the interface down.
 */
struct kpi_interface_filter;
int kpi_interface_filter_new(int ifindex, struct kpi_interface_filter **out);
void kpi_interface_filter_free(struct kpi_interface_filter *filter);

/* --- mm --- */

#include "kpi_mm.h"
#include "kpi_rswap.h"
#include "kpi_snapshot.h"

/* --- task --- */

#include "kpi_task.h"
#include "kpi_inspect.h"
#include "kpi_creds.h"
#include "kpi_balance.h"
#include "kpi_fence.h"
#include "kpi_cpu.h"

/* --- file --- */

#include "kpi_file.h"
#include "kpi_fs.h"
#include "kpi_continuity.h"
#include "kpi_socket.h"
#include "kpi_objects.h"
#include "kpi_address.h"
#include "kpi_job_control.h"
#include "kpi_pty.h"
#include "kpi_uncached.h"

#endif
