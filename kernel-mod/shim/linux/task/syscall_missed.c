// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Shows Rust the calls of a balanced job at home that may concern a process on another node. The
 * guard's probe would slow every call of the job, so kprobes watch only these few.
 */
#include <linux/file.h>
#include <linux/hash.h>
#include <linux/jhash.h>
#include <linux/kprobes.h>
#include <linux/magic.h>
#include <linux/module.h>
#include <linux/proc_fs.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/task_work.h>
#include <linux/workqueue.h>

#include "job_namespaces.h"
#include "signal.h"
#include "syscall_guard.h"
#include "task_work.h"

/* No task or clock has this ID, so a call that is given it fails without an effect. */
#define MISSED_NOBODY INT_MAX
#define MISSED_PASS_BITS 10

static struct kprobe missed_probes[] = {
	{ .symbol_name = "__x64_sys_setpgid" },
	{ .symbol_name = "__x64_sys_kill" },
	{ .symbol_name = "__x64_sys_prctl" },
	{ .symbol_name = "__x64_sys_tgkill" },
	{ .symbol_name = "__x64_sys_tkill" },
	{ .symbol_name = "__x64_sys_rt_sigqueueinfo" },
	{ .symbol_name = "__x64_sys_rt_tgsigqueueinfo" },
	{ .symbol_name = "__x64_sys_getpgid" },
	{ .symbol_name = "__x64_sys_getsid" },
	{ .symbol_name = "__x64_sys_getpgrp" },
	{ .symbol_name = "__x64_sys_getpriority" },
	{ .symbol_name = "__x64_sys_setpriority" },
	{ .symbol_name = "__x64_sys_pidfd_open" },
	{ .symbol_name = "__x64_sys_pidfd_send_signal" },
	{ .symbol_name = "__x64_sys_prlimit64" },
	{ .symbol_name = "__x64_sys_ptrace" },
	{ .symbol_name = "__x64_sys_ioprio_get" },
	{ .symbol_name = "__x64_sys_ioprio_set" },
	{ .symbol_name = "__x64_sys_sched_getaffinity" },
	{ .symbol_name = "__x64_sys_sched_setaffinity" },
	{ .symbol_name = "__x64_sys_sched_getparam" },
	{ .symbol_name = "__x64_sys_sched_setparam" },
	{ .symbol_name = "__x64_sys_sched_getscheduler" },
	{ .symbol_name = "__x64_sys_sched_setscheduler" },
	{ .symbol_name = "__x64_sys_sched_getattr" },
	{ .symbol_name = "__x64_sys_sched_setattr" },
	{ .symbol_name = "__x64_sys_sched_rr_get_interval" },
	{ .symbol_name = "__x64_sys_get_robust_list" },
	{ .symbol_name = "__x64_sys_process_vm_readv" },
	{ .symbol_name = "__x64_sys_process_vm_writev" },
	{ .symbol_name = "__x64_sys_migrate_pages" },
	{ .symbol_name = "__x64_sys_move_pages" },
	{ .symbol_name = "__x64_sys_wait4" },
	{ .symbol_name = "__x64_sys_waitid" },
	{ .symbol_name = "__x64_sys_capget" },
	{ .symbol_name = "__x64_sys_kcmp" },
	{ .symbol_name = "__x64_sys_pidfd_getfd" },
	{ .symbol_name = "__x64_sys_process_madvise" },
	{ .symbol_name = "__x64_sys_clock_getres" },
	{ .symbol_name = "__x64_sys_clock_nanosleep" },
	{ .symbol_name = "__x64_sys_timer_create" },
	/*
	 * Probing this instead of clock_gettime() keeps the other clocks fast. The call has read
	 * its arguments by then, so holding it only discards its result.
	 */
	{ .symbol_name = "posix_cpu_clock_get" },
};
/* The probes that are registered. Only the work item changes them. */
static struct kprobe *missed_registered[ARRAY_SIZE(missed_probes)];
static unsigned int missed_count;

/* A call that is about to be made again unwatched, with a value for one of its arguments. */
union missed_pass {
	struct {
		u32 hash : 31, argument : 1;
		u32 value;
	};
	u64 word;
};

/* A call that loses its slot is merely looked at again. */
static u64 missed_passes[1 << MISSED_PASS_BITS];

struct missed_call {
	struct callback_head work;
	unsigned long *held, argument; /* the register that was replaced, and its value */
	long result;
	bool has_passed; /* it is a repeat, so only its register has to be restored */
};

static u64 *missed_slot(void)
{
	return &missed_passes[hash_ptr(current, MISSED_PASS_BITS)];
}

/* A signal handler may make the same call with other arguments first. The hash is never 0. */
static u32 missed_hash(const struct kpi_syscall *call)
{
	return jhash2((const u32 *)call->args, 4, call->number << 22 | current->pid) >> 1 | 1;
}

static long missed_result(struct callback_head *work, struct pt_regs *regs)
{
	struct kpi_syscall_repeat repeat = {};
	struct kpi_syscall call;
	union missed_pass pass;
	s64 result;

	/* Work that is already queued could not interrupt a wait. */
	if (work->next || task_work_pending(current))
		return -ERESTARTNOINTR;
	holon_syscall_read(regs, &call);
	repeat.value = call.args[0];
	if (kapi_syscall_missed(&call, &result, &repeat))
		return result;
	pass = (union missed_pass){ { missed_hash(&call), repeat.argument, repeat.value } };
	WRITE_ONCE(*missed_slot(), pass.word);
	return -ERESTARTNOINTR;
}

/* As in syscall_defer.c, this precedes signal delivery and a freeze. */
static void missed_run(struct callback_head *work)
{
	struct missed_call *call = container_of(work, struct missed_call, work);
	struct pt_regs *regs = task_pt_regs(current);

	if (call->held)
		*call->held = call->argument;
	if (regs->orig_ax != -1 && !call->has_passed && (call->held || regs->ax == call->result) &&
	    !(current->flags & PF_EXITING)) {
		clear_notify_signal();
		regs->ax = missed_result(work, regs);
		set_thread_flag(TIF_NOTIFY_SIGNAL);
	}
	kfree(call);
	module_put(THIS_MODULE);
}

static bool missed_holds(u32 hold, pid_t id)
{
	struct task_struct *task;

	if (hold == KPI_HOLD_NEVER || hold == KPI_HOLD_ALWAYS)
		return hold == KPI_HOLD_ALWAYS;
	guard(rcu)();
	task = pid_task(find_vpid(id), PIDTYPE_PID);
	if (!task || same_thread_group(task, current))
		return false;
	return hold == KPI_HOLD_FOR_OTHER ||
	       __kgid_val(__task_cred(task)->sgid) == KPI_PROXY_SAVED_GID ||
	       (hold == KPI_HOLD_FOR_STAND_IN && holon_exit_is_watched(task));
}

/* Queues missed_run() for the return from the current call. */
static struct missed_call *missed_follow(void)
{
	struct missed_call *call;

	if (!try_module_get(THIS_MODULE))
		return NULL;
	call = kzalloc(sizeof(*call), GFP_ATOMIC | __GFP_NOWARN);
	if (call)
		init_task_work(&call->work, missed_run);
	if (call && !holon_task_work_add(current, &call->work, TWA_RESUME))
		return call;
	kfree(call);
	module_put(THIS_MODULE);
	return NULL;
}

static void missed_replace(struct missed_call *call, unsigned long *id, u32 value)
{
	call->held = id;
	call->argument = *id;
	*id = value;
}

/* The probed function has yet to read its arguments from the saved registers. */
static int missed_on_call(struct kprobe *probe, struct pt_regs *unused)
{
	struct pt_regs *regs = task_pt_regs(current);
	struct kpi_syscall_watch watch;
	struct kpi_syscall entered;
	struct missed_call *call;
	union missed_pass pass;
	unsigned long *id;

	if (!holon_job_balanced(current))
		return 0;
	holon_syscall_read(regs, &entered);
	pass.word = READ_ONCE(*missed_slot());
	if (pass.hash == missed_hash(&entered) && try_cmpxchg(missed_slot(), &pass.word, 0)) {
		id = pass.argument ? &regs->si : &regs->di;
		call = (u32)*id == pass.value ? NULL : missed_follow();
		if (call) {
			call->has_passed = true;
			missed_replace(call, id, pass.value);
		}
		return 0;
	}
	if (!kapi_syscall_watch(&entered, &watch) || holon_syscall_is_away() ||
	    holon_caller_is_helper())
		return 0;
	call = missed_follow();
	if (!call)
		return 0;
	call->result = watch.result;
	id = watch.argument ? &regs->si : &regs->di;
	if (missed_holds(watch.hold, watch.id))
		missed_replace(call, id, MISSED_NOBODY);
	return 0;
}

u32 kpi_fd_proc_directory(u32 number, struct task_struct *task)
{
	struct file *file __free(fput) = fget(number);
	const struct dentry *dir = file ? file->f_path.dentry : NULL;
	s64 age_ns;
	u32 pid;

	if (!dir || dir->d_sb->s_magic != PROC_SUPER_MAGIC || !IS_ROOT(dir->d_parent) ||
	    proc_pid_ns(dir->d_sb) != task_active_pid_ns(current) ||
	    kstrtou32((const char *)dir->d_name.name, 10, &pid))
		return 0;
	/* The inode's time is coarse, and no PID is reused within a second. */
	age_ns = ktime_get_real_ns() - timespec64_to_ktime(inode_get_ctime(d_inode(dir)));
	if (task && (s64)(ktime_get_boottime_ns() - task->start_boottime) < age_ns - NSEC_PER_SEC)
		return 0;
	return pid;
}

/* Patching kernel text is slow, so no move waits for it. */
static void missed_register(struct work_struct *work)
{
	for (unsigned int i = 0; i < ARRAY_SIZE(missed_probes); i++) {
		missed_probes[i].pre_handler = missed_on_call;
		if (!register_kprobe(&missed_probes[i]))
			missed_registered[missed_count++] = &missed_probes[i];
	}
}

static DECLARE_WORK(missed_work, missed_register);

void kpi_syscall_watch_missed(void)
{
	static unsigned long is_started;

	if (!test_and_set_bit(0, &is_started))
		queue_work(system_long_wq, &missed_work);
}

void holon_missed_fini(void)
{
	disable_work_sync(&missed_work);
	unregister_kprobes(missed_registered, missed_count);
}
