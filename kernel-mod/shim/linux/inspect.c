// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Looking at a task from outside, without disturbing it. */
#include <linux/binfmts.h>
#include <linux/cpumask.h>
#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/ipc_namespace.h>
#include <linux/key-type.h>
#include <linux/key.h>
#include <linux/membarrier.h>
#include <linux/nsproxy.h>
#include <linux/pid_namespace.h>
#include <linux/sched/cputime.h>
#include <linux/sched/exec_state.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/user_namespace.h>
#include <asm/mmu_context.h>

#include "probed.h"
#include "sandbox_shim.h"

/*
 * One look at all processes: the list of children needs a lock that modules don't have. The count
 * is taken again in the freeze.
 */
static void facts_family(struct task_struct *task, struct kpi_facts *f)
{
	struct mm_struct *mm = READ_ONCE(task->mm);
	struct task_struct *p;

	for_each_process(p) {
		bool same_mm = mm && READ_ONCE(p->mm) == mm && !(p->flags & PF_KTHREAD);
		bool is_child = same_thread_group(rcu_dereference(p->real_parent), task);

		if (same_thread_group(p, task))
			continue;
		f->children += is_child;
		f->fs_shared |= task->fs && READ_ONCE(p->fs) == task->fs;
		f->files_shared |= task->files && READ_ONCE(p->files) == task->files;
		/* Such a child lets its parent go on a moment before it has memory of its own. */
		if (is_child && (READ_ONCE(p->vfork_done) || p->in_execve || kpi_task_dead(p)))
			f->vforking |= same_mm;
		else
			f->mm_shared |= same_mm && READ_ONCE(p->mm) == mm;
	}
}

/*
 * Its sandbox, unless another process may have been born in it: that could signal and trace it,
 * which it could not in one that is made anew.
 */
static struct holon_sandbox sandbox_alone(struct task_struct *task, struct task_struct *init)
{
	const struct cred *plain = __task_cred(init);
	const struct holon_sandbox sandbox = holon_sandbox_of(task, plain);
	struct pid_namespace *ns = task_active_pid_ns(init);
	struct task_struct *p;

	if (!sandbox.domain || !ns)
		return (struct holon_sandbox){};
	for_each_process(p)
		if (p->start_time >= sandbox.begun_ns && !same_thread_group(p, task) &&
		    atomic_read(&p->signal->live) && task_pid_nr_ns(p, ns) &&
		    holon_is_confined(__task_cred(p), plain, holon_sandbox_of(p, plain).domain))
			return (struct holon_sandbox){};
	return sandbox;
}

bool kpi_bprm_is_confined(struct linux_binprm *bprm, struct task_struct *init)
{
	bool confined;

	rcu_read_lock();
	confined = holon_is_confined(bprm->cred, __task_cred(init), NULL);
	rcu_read_unlock();
	return confined;
}

#ifdef CONFIG_KEYS
/* Logins give a session a ring of its own, with nothing in it but that of their user. */
static bool has_keys(struct key *ring, const struct cred *owner)
{
	const unsigned long count = ring ? READ_ONCE(ring->keys.nr_leaves_on_tree) : 0;
	char name[sizeof("_uid.") + 10];
	key_ref_t users;
	bool has_any;

	if (count != 1)
		return count;
	snprintf(name, sizeof(name), "_uid.%u", from_kuid(&init_user_ns, owner->uid));
	users = keyring_search(make_key_ref(ring, true), &key_type_keyring, name, false);
	if (IS_ERR(users))
		return true;
	has_any = READ_ONCE(key_ref_to_ptr(users)->keys.nr_leaves_on_tree);
	key_ref_put(users);
	return has_any;
}

static bool is_keyed(const struct cred *task, const struct cred *init)
{
	return has_keys(task->process_keyring, task) || has_keys(task->thread_keyring, task) ||
	       (task->session_keyring != init->session_keyring &&
		has_keys(task->session_keyring, task));
}
#else
static bool is_keyed(const struct cred *task, const struct cred *init)
{
	return false;
}
#endif

static void facts_creds(struct task_struct *task, struct kpi_facts *f)
{
	const struct cred *c = __task_cred(task);

	f->uid = from_kuid(&init_user_ns, c->uid);
	f->euid = from_kuid(&init_user_ns, c->euid);
	f->suid = from_kuid(&init_user_ns, c->suid);
	f->fsuid = from_kuid(&init_user_ns, c->fsuid);
	f->gid = from_kgid(&init_user_ns, c->gid);
	f->egid = from_kgid(&init_user_ns, c->egid);
	f->sgid = from_kgid(&init_user_ns, c->sgid);
	f->fsgid = from_kgid(&init_user_ns, c->fsgid);
	f->groups_count = c->group_info->ngroups;
	f->securebits = c->securebits;
	f->user_ns_other = c->user_ns != &init_user_ns;
	f->cap_inheritable = c->cap_inheritable.val;
	f->cap_permitted = c->cap_permitted.val;
	f->cap_effective = c->cap_effective.val;
	f->cap_bset = c->cap_bset.val;
	f->cap_ambient = c->cap_ambient.val;
}

static void facts_signal(struct task_struct *task, struct kpi_facts *f)
{
	struct signal_struct *sig = task->signal;
	int i;

	f->threads = get_nr_threads(task);
	f->odd_timers = kpi_timers(task, NULL, 0) < 0;
	f->itimers = hrtimer_active(&sig->real_timer) || sig->it[0].expires || sig->it[1].expires;
	f->stopped = task_is_stopped_or_traced(task) || (sig->flags & SIGNAL_STOP_STOPPED);
	f->leader_of_session = sig->leader;
	f->has_tty = !!sig->tty;
	for (i = 0; i < RLIM_NLIMITS && i < 16; i++) {
		f->rlim_cur[i] = sig->rlim[i].rlim_cur;
		f->rlim_max[i] = sig->rlim[i].rlim_max;
	}
}

static void facts_task(struct task_struct *task, struct kpi_facts *f)
{
	f->exiting = !!(task->flags & PF_EXITING) || task->exit_state;
	f->kernel = !!(task->flags & (PF_KTHREAD | PF_USER_WORKER));
	f->no_new_privs = task_no_new_privs(task);
	f->dumpable = READ_ONCE(rcu_dereference(task->exec_state)->dumpable);
	f->executing = task->in_execve;
	f->vforked = !!READ_ONCE(task->vfork_done);
	f->pgid = task_pgrp_nr_ns(task, task_active_pid_ns(task));
	f->sid = task_session_nr_ns(task, task_active_pid_ns(task));
}

static void facts_thread(struct task_struct *task, struct kpi_facts *f)
{
	f->traced |= !!task->ptrace;
	f->tracing |= !list_empty(&task->ptraced);
	f->seccomp |= task->seccomp.mode != 0;
#ifdef CONFIG_IO_URING
	f->io_uring |= !!task->io_uring;
#endif
#ifdef HAVE_IO_URING_RESTRICT
	/* Kept over forks and execs, as seccomp's filters are. */
	f->seccomp |= !!task->io_uring_restrict;
#endif
	f->compat |= test_tsk_thread_flag(task, TIF_ADDR32) ||
		     test_tsk_thread_flag(task, TIF_IO_BITMAP);
	f->real_time |= task->policy != SCHED_NORMAL && task->policy != SCHED_BATCH &&
			task->policy != SCHED_IDLE;
}

static bool has_same_rights(const struct cred *a, const struct cred *b)
{
	return !cred_fscmp(a, b) && a->securebits == b->securebits &&
	       uid_eq(a->uid, b->uid) && uid_eq(a->euid, b->euid) && uid_eq(a->suid, b->suid) &&
	       gid_eq(a->gid, b->gid) && gid_eq(a->egid, b->egid) && gid_eq(a->sgid, b->sgid) &&
	       cap_isidentical(a->cap_inheritable, b->cap_inheritable) &&
	       cap_isidentical(a->cap_permitted, b->cap_permitted) &&
	       cap_isidentical(a->cap_effective, b->cap_effective) &&
	       cap_isidentical(a->cap_bset, b->cap_bset) &&
	       cap_isidentical(a->cap_ambient, b->cap_ambient);
}

/* Whether it has for itself what an image has once for the process. */
static bool is_odd_thread(struct task_struct *thread, struct task_struct *first)
{
	bool differs = READ_ONCE(thread->files) != first->files ||
		       READ_ONCE(thread->fs) != first->fs ||
		       READ_ONCE(thread->nsproxy) != first->nsproxy ||
		       task_no_new_privs(thread) != task_no_new_privs(first) ||
		       !has_same_rights(__task_cred(thread), __task_cred(first));

	return differs && !kpi_task_dead(thread);
}

static u32 barriers_of(u32 state)
{
	u32 commands = 0;

	if (state & MEMBARRIER_STATE_GLOBAL_EXPEDITED_READY)
		commands |= MEMBARRIER_CMD_REGISTER_GLOBAL_EXPEDITED;
	if (state & MEMBARRIER_STATE_PRIVATE_EXPEDITED_READY)
		commands |= MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED;
	if (state & MEMBARRIER_STATE_PRIVATE_EXPEDITED_SYNC_CORE_READY)
		commands |= MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED_SYNC_CORE;
	if (state & MEMBARRIER_STATE_PRIVATE_EXPEDITED_RSEQ_READY)
		commands |= MEMBARRIER_CMD_REGISTER_PRIVATE_EXPEDITED_RSEQ;
	return commands;
}

static void facts_bonds(struct task_struct *task, struct kpi_facts *f)
{
	const cpumask_t *asked;
	unsigned long irq;

	raw_spin_lock_irqsave(&task->pi_lock, irq);
	asked = task->user_cpus_ptr;
	f->affinity |= asked && !cpumask_subset(cpu_active_mask, asked);
	raw_spin_unlock_irqrestore(&task->pi_lock, irq);
#ifdef CONFIG_NUMA
	f->bound |= !!READ_ONCE(task->mempolicy);
#endif
}

static void facts_controls(struct task_struct *task, struct kpi_facts *f)
{
	f->controls |= task_spec_ssb_disable(task) || task_spec_ssb_noexec(task) ||
		      task_spec_ib_disable(task) ||
		      test_tsk_thread_flag(task, TIF_SPEC_L1D_FLUSH) ||
		      test_tsk_thread_flag(task, TIF_NOTSC) ||
		      test_tsk_thread_flag(task, TIF_NOCPUID) ||
		      test_task_syscall_work(task, SYSCALL_USER_DISPATCH) ||
		      (task->flags & (PF_MCE_PROCESS | PF_LOCAL_THROTTLE));
#ifdef CONFIG_PERF_EVENTS
	/* `perf stat make` counts its compilers too. */
	f->controls |= !!READ_ONCE(task->perf_event_ctxp);
#endif
#ifdef CONFIG_SCHED_CORE
	f->controls |= !!task->core_cookie;
#endif
#ifdef CONFIG_UCLAMP_TASK
	f->controls |= task->uclamp_req[UCLAMP_MIN].user_defined ||
		       task->uclamp_req[UCLAMP_MAX].user_defined;
#endif
}

/* Those for children are where an exec or a fork leads. */
static bool differ(const struct nsproxy *a, const struct nsproxy *b)
{
	return a->mnt_ns != b->mnt_ns || a->uts_ns != b->uts_ns || a->ipc_ns != b->ipc_ns ||
	       a->net_ns != b->net_ns || a->cgroup_ns != b->cgroup_ns || a->time_ns != b->time_ns ||
	       a->time_ns_for_children != b->time_ns_for_children ||
	       a->pid_ns_for_children != b->pid_ns_for_children;
}

/* The job's init and its processes have one set of namespaces, shared or copied. */
static void facts_namespaces(struct task_struct *task, struct task_struct *init,
			     struct kpi_facts *f)
{
	struct nsproxy of_init = {};

	/* One that ends gives its set away: no pointer to it outlives the lock. */
	task_lock(init);
	if (init->nsproxy)
		of_init = *init->nsproxy;
	task_unlock(init);
	task_lock(task);
	if (task->nsproxy && of_init.mnt_ns)
		f->other_namespaces = differ(task->nsproxy, &of_init);
	task_unlock(task);
	if (task_active_pid_ns(task) != task_active_pid_ns(init))
		f->other_namespaces = 1;
}

static void facts_shared(struct task_struct *task, struct kpi_facts *f)
{
	task_lock(task);
	if (task->fs)
		f->umask = task->fs->umask;
	/* Whoever had a thread has such a list, and modules can't look into it. */
	if (task->nsproxy)
		f->sysv_undo = task->sysvsem.undo_list && task->nsproxy->ipc_ns->used_sems;
	if (task->mm) {
		f->barriers = barriers_of(atomic_read(&task->mm->membarrier_state));
		f->map_count = task->mm->map_count;
		f->controls |= !!mm_lam_cr3_mask(task->mm);
#ifdef CONFIG_MODIFY_LDT_SYSCALL
		f->compat |= !!READ_ONCE(task->mm->context.ldt);
#endif
	}
	memcpy(f->comm, task->comm, TASK_COMM_LEN);
	task_unlock(task);
}

int kpi_facts(struct task_struct *task, struct task_struct *init, struct kpi_facts *out)
{
	struct holon_sandbox sandbox;
	struct task_struct *thread;

	memset(out, 0, sizeof(*out));
	rcu_read_lock();
	if (!pid_alive(task)) {
		rcu_read_unlock();
		return -ESRCH;
	}
	facts_family(task, out);
	facts_creds(task, out);
	facts_signal(task, out);
	facts_task(task, out);
	sandbox = sandbox_alone(task, init);
	out->sandboxed = !!sandbox.domain;
	out->sandbox = sandbox.denied;
	for_each_thread(task, thread) {
		const struct cred *cred = __task_cred(thread);

		facts_thread(thread, out);
		facts_controls(thread, out);
		facts_bonds(thread, out);
		out->odd_threads |= is_odd_thread(thread, task);
		if (thread == task || cred != __task_cred(task)) {
			out->confined |= holon_is_confined(cred, __task_cred(init), sandbox.domain);
			out->keyed |= is_keyed(cred, __task_cred(init));
		}
	}
	rcu_read_unlock();
	facts_namespaces(task, init, out);
	facts_shared(task, out);
	kpi_attributes_get(task, &out->attributes);
	kpi_times_get(task, &out->times);
	return 0;
}

s64 kpi_groups(struct task_struct *task, u32 *out, u32 count_max)
{
	const struct group_info *g;
	s64 n;

	rcu_read_lock();
	g = __task_cred(task)->group_info;
	if (g->ngroups > count_max) {
		rcu_read_unlock();
		return -E2BIG;
	}
	for (n = 0; n < g->ngroups; n++)
		out[n] = from_kgid(&init_user_ns, g->gid[n]);
	rcu_read_unlock();
	return n;
}

s64 kpi_task_root(struct task_struct *task, u8 *out, size_t len)
{
	struct path path = {};
	char *p;
	s64 n;

	task_lock(task);
	if (task->fs)
		get_fs_root(task->fs, &path);
	task_unlock(task);
	if (!path.mnt)
		return -ESRCH;
	p = d_path(&path, out, len);
	path_put(&path);
	if (IS_ERR(p))
		return PTR_ERR(p);
	n = strlen(p);
	memmove(out, p, n + 1);
	return n;
}
