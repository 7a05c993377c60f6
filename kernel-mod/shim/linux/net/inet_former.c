// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Lets a job go on using the addresses of its former homes, which its processes have told each
 * other. bind() gets the address that has replaced such a one, and so does a TCP connect() if the
 * job itself listens there. Any other connection still leads to the former home.
 *
 * Kprobes change the kernel's copy of the address, as a cgroup's BPF program could. They go by the
 * socket's cgroup, so they also apply to io_uring and to the calls of processes on other nodes.
 */
#include <linux/cgroup.h>
#include <linux/kprobes.h>
#include <net/inet6_hashtables.h>

#include "address.h"
#include "inet_former.h"

struct former_job {
	struct list_head link;
	struct rcu_head rcu;
	const struct pid_namespace *pids; /* only compared */
	u64 cgroup;
	u32 count;
	struct kpi_former_address addresses[];
};

/* Readers use RCU. */
static LIST_HEAD(former_jobs);
static DEFINE_SPINLOCK(former_lock);

static u64 former_cgroup_of(struct sock *sk)
{
#ifdef CONFIG_SOCK_CGROUP_DATA
	return cgroup_id(sock_cgroup_ptr(&sk->sk_cgrp_data));
#else
	return 0;
#endif
}

/* Under RCU, like the next one. */
static bool former_replace(u64 cgroup, struct in6_addr *address)
{
	const struct former_job *job;

	list_for_each_entry_rcu(job, &former_jobs, link) {
		for (u32 i = 0; job->cgroup == cgroup && i < job->count; i++) {
			if (!memcmp(job->addresses[i].former, address, sizeof(*address))) {
				memcpy(address, job->addresses[i].present, sizeof(*address));
				return true;
			}
		}
	}
	return false;
}

static bool former_job_listens(struct sock *sk, const struct in6_addr *address, __be16 port)
{
	struct sock *found;

	if (ipv6_addr_v4mapped(address))
		found = __inet_lookup_listener(sock_net(sk), NULL, 0, 0, 0, address->s6_addr32[3],
					       ntohs(port), LOOPBACK_IFINDEX, 0);
	else
		found = inet6_lookup_listener(sock_net(sk), NULL, 0, &in6addr_any, 0, address,
					      ntohs(port), LOOPBACK_IFINDEX, 0);
	return found && former_cgroup_of(found) == former_cgroup_of(sk);
}

static void former_rewrite(struct pt_regs *regs, bool connects)
{
	struct sock *sk = ((struct socket *)regs_get_kernel_argument(regs, 0))->sk;
	union holon_inet_name *name = (void *)regs_get_kernel_argument(regs, 1);
	const int len = regs_get_kernel_argument(regs, 2);
	struct in6_addr address;

	if (len >= (int)sizeof(name->four) && name->four.sin_family == AF_INET)
		ipv6_addr_set_v4mapped(name->four.sin_addr.s_addr, &address);
	else if (len >= SIN6_LEN_RFC2133 && name->six.sin6_family == AF_INET6)
		address = name->six.sin6_addr;
	else
		return;
	guard(rcu)();
	if (sk->sk_kern_sock || !former_replace(former_cgroup_of(sk), &address) ||
	    (connects && !former_job_listens(sk, &address, name->four.sin_port)))
		return;
	if (name->four.sin_family == AF_INET)
		name->four.sin_addr.s_addr = address.s6_addr32[3];
	else
		name->six.sin6_addr = address;
}

static int former_on_bind(struct kprobe *probe, struct pt_regs *regs)
{
	former_rewrite(regs, false);
	return 0;
}

static int former_on_connect(struct kprobe *probe, struct pt_regs *regs)
{
	former_rewrite(regs, true);
	return 0;
}

/* These are called through pointers, so they are never inlined into the system calls. */
static struct kprobe *former_probes[] = {
	&(struct kprobe){ .symbol_name = "inet_bind", .pre_handler = former_on_bind },
	&(struct kprobe){ .symbol_name = "inet6_bind", .pre_handler = former_on_bind },
	&(struct kprobe){ .symbol_name = "inet_stream_connect", .pre_handler = former_on_connect },
};
static DEFINE_MUTEX(former_probes_lock);
static bool former_has_tried, former_is_probing;

/* The probes stay, because a node that has needed them once is likely to do so again. */
static void former_start_probing(void)
{
	guard(mutex)(&former_probes_lock);
	if (former_has_tried)
		return;
	former_has_tried = true;
	former_is_probing = !register_kprobes(former_probes, ARRAY_SIZE(former_probes));
	if (!former_is_probing)
		pr_notice("holon: no kprobes: jobs cannot use the addresses of former homes\n");
}

void holon_former_exit(void)
{
	if (former_is_probing)
		unregister_kprobes(former_probes, ARRAY_SIZE(former_probes));
}

void holon_former_forget(const struct pid_namespace *pids)
{
	struct former_job *job, *next;

	guard(spinlock)(&former_lock);
	list_for_each_entry_safe(job, next, &former_jobs, link) {
		if (job->pids == pids) {
			list_del_rcu(&job->link);
			kfree_rcu(job, rcu);
		}
	}
}

int kpi_former_set(const struct kpi_former_address *all, u32 count)
{
	struct former_job *job = kmalloc(struct_size(job, addresses, count), GFP_KERNEL);

	if (!job)
		return -ENOMEM;
	job->pids = task_active_pid_ns(current);
	scoped_guard(rcu)
		job->cgroup = cgroup_id(task_dfl_cgroup(current));
	job->count = count;
	memcpy(job->addresses, all, flex_array_size(job, addresses, count));
	holon_former_forget(job->pids);
	scoped_guard(spinlock, &former_lock)
		list_add_rcu(&job->link, &former_jobs);
	for (u32 i = 0; i < count; i++)
		if (memcmp(all[i].former, all[i].present, sizeof(all[i].former)))
			former_start_probing();
	return 0;
}

bool kpi_former_get(struct task_struct *task, u32 index, u8 *address)
{
	const struct former_job *job;

	guard(rcu)();
	list_for_each_entry_rcu(job, &former_jobs, link) {
		if (job->pids == task_active_pid_ns(task) && index < job->count) {
			memcpy(address, job->addresses[index].former, sizeof(struct in6_addr));
			return true;
		}
	}
	return false;
}
