// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Inspecting a running task without stopping it. */
#include <linux/binfmts.h>
#include <linux/cgroup.h>
#include <linux/cpumask.h>
#include <linux/cred.h>
#include <linux/fdtable.h>
#include <linux/fs_struct.h>
#include <linux/key-type.h>
#include <linux/key.h>
#include <linux/membarrier.h>
#include <linux/nsproxy.h>
#include <linux/pid_namespace.h>
#include <linux/sched/cputime.h>
#include <linux/sched/mm.h>
#include <linux/sched/signal.h>
#include <linux/sched/task.h>
#include <linux/slab.h>
#include <linux/sort.h>
#include <linux/user_namespace.h>
#include <asm/mmu_context.h>
#include <asm/vdso.h>

#include "job_namespaces.h"
#include "probed.h"
#include "landlock.h"
#include "signal.h"

/* A structure that clone() can share, and the index of the inspected process that uses it. */
struct shared_key {
	const void *object;
	u32 index;
};

static int shared_key_cmp(const void *a, const void *b)
{
	const struct shared_key *x = a, *y = b;

	return x->object < y->object ? -1 : x->object > y->object;
}

/* The first of the sorted keys whose object is not below this one. */
static u32 shared_key_find(const struct shared_key *keys, u32 count, const void *object)
{
	u32 low = 0;

	while (low < count) {
		const u32 middle = low + (count - low) / 2;

		if (keys[middle].object < object)
			low = middle + 1;
		else
			count = middle;
	}
	return low;
}

static void shared_note_mm(struct task_struct *task, struct task_struct *other, const void *mm,
			   struct kpi_shared *out)
{
	const bool is_child = same_thread_group(rcu_dereference(other->real_parent), task);

	/* A vfork child wakes its parent shortly before it gets an address space of its own. */
	if (READ_ONCE(other->vfork_done) ||
	    (is_child && (other->in_execve || kpi_task_dead(other))))
		out->vforking = 1;
	else if (READ_ONCE(other->mm) == mm)
		out->mm = 1;
}

/* Notes what another process shares with the inspected ones. The pointers are only compared. */
static void shared_note(struct task_struct *other, struct task_struct *const *tasks,
			const struct shared_key *keys, u32 count, struct kpi_shared *out)
{
	const void *files = READ_ONCE(other->files), *fs = READ_ONCE(other->fs);
	const void *mm = other->flags & PF_KTHREAD ? NULL : READ_ONCE(other->mm);
	const void *objects[] = { files, fs, mm };

	for (int i = 0; i < ARRAY_SIZE(objects); i++) {
		const void *object = objects[i];
		u32 at = object ? shared_key_find(keys, count, object) : count;

		for (; at < count && keys[at].object == object; at++) {
			const u32 index = keys[at].index;

			if (same_thread_group(other, tasks[index]))
				continue;
			if (object == files)
				out[index].files = 1;
			else if (object == fs)
				out[index].fs = 1;
			else
				shared_note_mm(tasks[index], other, object, &out[index]);
		}
	}
}

/* Reference counts cannot tell this, because threads and the migration itself raise them too. */
int kpi_shared_find(struct task_struct *const *tasks, struct kpi_shared *out, u32 count)
{
	struct shared_key *keys = kvmalloc_array(count, 3 * sizeof(*keys), GFP_KERNEL);
	struct task_struct *other;
	u32 n = 0;

	if (!keys)
		return -ENOMEM;
	for (u32 i = 0; i < count; i++) {
		keys[n++] = (struct shared_key){ READ_ONCE(tasks[i]->files), i };
		keys[n++] = (struct shared_key){ READ_ONCE(tasks[i]->fs), i };
		keys[n++] = (struct shared_key){ READ_ONCE(tasks[i]->mm), i };
	}
	sort(keys, n, sizeof(*keys), shared_key_cmp, NULL);
	rcu_read_lock();
	for_each_process(other)
		shared_note(other, tasks, keys, n, out);
	rcu_read_unlock();
	kvfree(keys);
	return 0;
}

/*
 * Whether another process may have been forked inside the sandbox. It could signal and trace this
 * one, which would no longer be allowed once the sandbox has been recreated.
 */
static bool sandbox_is_shared(struct task_struct *task, struct task_struct *init, u64 begun_ns)
{
	struct pid_namespace *ns = task_active_pid_ns(init);
	const struct cred *plain = __task_cred(init);
	struct task_struct *p;

	if (!ns)
		return true;
	for_each_process(p)
		if (p->start_time >= begun_ns && !same_thread_group(p, task) &&
		    atomic_read(&p->signal->live) && task_pid_nr_ns(p, ns) &&
		    holon_is_confined(__task_cred(p), plain, holon_sandbox_of(p, plain).domain))
			return true;
	return false;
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
/* A session keyring that only links to an empty user keyring, as after a login, does not count. */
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

/*
 * A shell with job control leads its process group and ignores the terminal's stop signals.
 * Editors and pagers catch SIGTSTP instead, and a shell's helpers do not lead a group.
 */
static bool does_job_control(struct task_struct *task)
{
	/* The cache of these is SLAB_TYPESAFE_BY_RCU, so a stale one is still safe to read. */
	const struct sighand_struct *hand = rcu_dereference(task->sighand);

	return hand && task_pgrp(task) == task_tgid(task) &&
	       READ_ONCE(hand->action[SIGTSTP - 1].sa.sa_handler) == SIG_IGN &&
	       READ_ONCE(hand->action[SIGTTOU - 1].sa.sa_handler) == SIG_IGN;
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
	f->job_control = does_job_control(task);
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
	f->dumpable = holon_dumpable_get(task);
	f->executing = task->in_execve;
	f->vforked = !!READ_ONCE(task->vfork_done);
	f->pgid = task_pgrp_nr_ns(task, task_active_pid_ns(task));
	f->sid = task_session_nr_ns(task, task_active_pid_ns(task));
}

static void facts_thread(struct task_struct *task, struct kpi_facts *f)
{
	f->children |= !list_empty(&task->children);
	f->traced |= !!task->ptrace;
	f->tracing |= !list_empty(&task->ptraced);
	f->seccomp |= task->seccomp.mode != 0;
#ifdef HAVE_IO_URING_RESTRICT
	/* Kept over forks and execs, as seccomp's filters are. */
	f->io_uring_filter |= !!task->io_uring_restrict;
#endif
	f->compat |= test_tsk_thread_flag(task, TIF_ADDR32);
	f->io_ports |= test_tsk_thread_flag(task, TIF_IO_BITMAP);
	if (task->policy != SCHED_NORMAL && task->policy != SCHED_BATCH &&
	    task->policy != SCHED_IDLE)
		f->real_time = task_pid_nr_ns(task, task_active_pid_ns(task));
}

static bool has_same_creds(const struct cred *a, const struct cred *b)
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

/* An image holds these once for the whole process, so all threads must agree on them. */
static void facts_differences(struct task_struct *thread, struct task_struct *first,
			      struct kpi_facts *f)
{
	const bool files = READ_ONCE(thread->files) != first->files;
	const bool fs = READ_ONCE(thread->fs) != first->fs;
	const bool namespaces = READ_ONCE(thread->nsproxy) != first->nsproxy;
	const bool seccomp = READ_ONCE(thread->seccomp.filter) != first->seccomp.filter ||
			     READ_ONCE(thread->seccomp.mode) != first->seccomp.mode;
	const bool creds = task_no_new_privs(thread) != task_no_new_privs(first) ||
			   !has_same_creds(__task_cred(thread), __task_cred(first));
	const u32 id = task_pid_nr_ns(thread, task_active_pid_ns(thread));

	/* Checked last, because an exiting thread drops all of these. */
	if (kpi_task_dead(thread))
		return;
	f->thread_files = files ? id : f->thread_files;
	f->thread_fs = fs ? id : f->thread_fs;
	f->thread_namespaces = namespaces ? id : f->thread_namespaces;
	f->thread_seccomp = seccomp ? id : f->thread_seccomp;
	f->thread_creds = creds ? id : f->thread_creds;
}

/*
 * The workers of io_uring have no state. A polling thread, which alone has a context, is created
 * anew with the credentials, descriptors and directory of the main thread.
 */
static void facts_io_thread(struct task_struct *thread, struct task_struct *first,
			    struct kpi_facts *f)
{
	const bool files = READ_ONCE(thread->files) != first->files;
	const bool fs = READ_ONCE(thread->fs) != first->fs;
	const u32 id = task_pid_nr_ns(thread, task_active_pid_ns(thread));

	if (!READ_ONCE(thread->io_uring) || kpi_task_dead(thread))
		return;
	f->pollers++;
	f->thread_files = files ? id : f->thread_files;
	f->thread_fs = fs ? id : f->thread_fs;
	if (!has_same_creds(__task_cred(thread), __task_cred(first)))
		f->thread_creds = id;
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

static void facts_affinity(struct task_struct *task, struct kpi_facts *f)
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
	if (task_spec_ssb_disable(task) || task_spec_ssb_noexec(task) ||
	    task_spec_ib_disable(task) || test_tsk_thread_flag(task, TIF_SPEC_L1D_FLUSH))
		f->controls |= KPI_CONTROL_SPECULATION;
	if (test_tsk_thread_flag(task, TIF_NOTSC) || test_tsk_thread_flag(task, TIF_NOCPUID))
		f->controls |= KPI_CONTROL_TRAPS;
	if (test_task_syscall_work(task, SYSCALL_USER_DISPATCH))
		f->controls |= KPI_CONTROL_DISPATCH;
	if (task->flags & PF_MCE_PROCESS)
		f->controls |= KPI_CONTROL_MACHINE_CHECK;
	if (task->flags & PF_LOCAL_THROTTLE)
		f->controls |= KPI_CONTROL_IO_FLUSHER;
#ifdef CONFIG_PERF_EVENTS
	/* Counters are inherited, so `perf stat make` keeps its compilers on this node too. */
	if (READ_ONCE(task->perf_event_ctxp))
		f->controls |= KPI_CONTROL_PERF;
#endif
#ifdef CONFIG_SCHED_CORE
	if (task->core_cookie)
		f->controls |= KPI_CONTROL_CORE_COOKIE;
#endif
#ifdef CONFIG_UCLAMP_TASK
	if (task->uclamp_req[UCLAMP_MIN].user_defined || task->uclamp_req[UCLAMP_MAX].user_defined)
		f->controls |= KPI_CONTROL_CLAMP;
#endif
}

/* The namespaces for children count too, because a fork or an exec enters them. */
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

	/* An exiting task frees its nsproxy, so copy it under the lock. */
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

/* Such a thread cannot run on to leave the vDSO; see park.c. The caller holds the task lock. */
static bool is_stopped_in_vdso(struct task_struct *task)
{
	const mm_context_t *context = &task->mm->context;
	struct task_struct *thread;
	spinlock_t *held;
	bool is_so = false;

	/* The lock keeps a stopped thread from exiting, and so pins its stack. */
	held = task_is_stopped(task) && context->vdso_image ? holon_signals_lock(task) : NULL;
	if (!held)
		return false;
	guard(rcu)();
	for_each_thread(task, thread)
		is_so |= task_is_stopped(thread) && task_pt_regs(thread)->orig_ax == -1 &&
			 task_pt_regs(thread)->ip - (unsigned long)context->vdso <
				 context->vdso_image->size;
	spin_unlock_irq(held);
	return is_so;
}

static void facts_shared(struct task_struct *task, struct kpi_facts *f)
{
	task_lock(task);
	if (task->fs)
		f->umask = task->fs->umask;
	if (task->mm) {
		f->barriers = barriers_of(atomic_read(&task->mm->membarrier_state));
		f->stopped_in_vdso = is_stopped_in_vdso(task);
		f->map_count = task->mm->map_count;
		if (mm_lam_cr3_mask(task->mm))
			f->controls |= KPI_CONTROL_TAGGED;
#ifdef CONFIG_MODIFY_LDT_SYSCALL
		f->ldt = !!READ_ONCE(task->mm->context.ldt);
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
	facts_creds(task, out);
	facts_signal(task, out);
	facts_task(task, out);
	sandbox = holon_sandbox_of(task, __task_cred(init));
	out->sandboxed = !!sandbox.domain;
	out->sandbox_shared = sandbox.domain && sandbox_is_shared(task, init, sandbox.begun_ns);
	out->sandbox = sandbox.denied;
	for_each_thread(task, thread) {
		const struct cred *cred = __task_cred(thread);
		const void *undo = READ_ONCE(thread->sysvsem.undo_list);

		if (thread->flags & PF_IO_WORKER) {
			facts_io_thread(thread, task, out);
			continue;
		}
		facts_thread(thread, out);
		facts_controls(thread, out);
		facts_affinity(thread, out);
		out->sem_undo |= !!undo;
		out->thread_sem_undo |= undo && undo != READ_ONCE(task->sysvsem.undo_list);
		facts_differences(thread, task, out);
		out->other_cgroup |= task_dfl_cgroup(thread) != task_dfl_cgroup(init) &&
				     !kpi_task_dead(thread);
		if (thread == task || cred != __task_cred(task)) {
			out->confined |= holon_is_confined(cred, __task_cred(init), sandbox.domain);
			out->keyed |= is_keyed(cred, __task_cred(init));
		}
	}
	rcu_read_unlock();
	facts_namespaces(task, init, out);
	holon_job_facts(init, out);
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
