// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Waits on and wakes the futexes of this node's shared memory for processes on other nodes.
 *
 * kernel/futex exports nothing, so the calls have to come from user mode. An agent is a usermode
 * helper whose exec the module replaces with a loop of two system calls. It belongs to no job and
 * to no user, has no capabilities, and maps only the page of its current call, read-only.
 */
#include <linux/anon_inodes.h>
#include <linux/cred.h>
#include <linux/file.h>
#include <linux/futex.h>
#include <linux/kref.h>
#include <linux/mman.h>
#include <linux/module.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <linux/sizes.h>
#include <linux/umh.h>

#include "../task/task_work.h"
#include "uncached.h"

/* Any executable will do, since none of it is loaded. */
#define AGENT_PROGRAM "/bin/sh"
#define AGENT_CODE SZ_1G
#define AGENT_PAGE SZ_2G
/* No account has this ID, so only root can signal or inspect an agent. */
#define AGENT_ID (U32_MAX - 1)
/* An agent that takes this long for something that does not block has been stopped. */
#define AGENT_PATIENCE (10 * HZ)

/* The ioctl on descriptor 0 takes the last result, and sets the registers for the next call. */
extern const u8 holon_agent_start[], holon_agent_end[];
asm(".pushsection .rodata\n"
    "holon_agent_start:\n"
    "1:	mov	%rax, %rdx\n"
    "	xor	%edi, %edi\n"
    "	mov	$0x4880, %esi\n" /* KPI_CTL_WAIT */
    "	mov	$16, %eax\n" /* ioctl */
    "	syscall\n"
    "	test	%eax, %eax\n"
    "	js	2f\n"
    "	syscall\n"
    "	jmp	1b\n"
    "2:	ud2\n"
    "holon_agent_end:\n"
    ".popsection\n");

struct kpi_futex_agent {
	struct kref refs; /* of the owner, the agent's descriptor and a queued cancellation */
	struct task_struct *task;
	wait_queue_head_t changed;
	struct callback_head cancel;
	struct kpi_futex_call call;
	struct file *file; /* a reference while there is a call; publishes `call` and `result` */
	int result;
	bool is_in_call; /* used only by the agent */
	bool is_cancelled, is_cancel_queued, is_dead;
};

static void agent_destroy(struct kref *refs)
{
	struct kpi_futex_agent *agent = container_of(refs, struct kpi_futex_agent, refs);

	if (agent->file)
		fput(agent->file);
	if (agent->task)
		put_task_struct(agent->task);
	kfree(agent);
}

static void agent_finish(struct kpi_futex_agent *agent, int result)
{
	vm_munmap(AGENT_PAGE, PAGE_SIZE);
	fput(agent->file);
	agent->is_in_call = false;
	agent->result = result;
	smp_store_release(&agent->file, NULL);
	wake_up_all(&agent->changed);
}

static int agent_begin(struct kpi_futex_agent *agent)
{
	const struct kpi_futex_call *call = &agent->call;
	struct pt_regs *regs = current_pt_regs();
	int rc;

	if (READ_ONCE(agent->is_cancelled))
		return -EFAULT;
	rc = kpi_map(AGENT_PAGE, PAGE_SIZE, PROT_READ, MAP_SHARED, (struct kpi_file *)agent->file,
		     call->offset >> PAGE_SHIFT);
	if (rc)
		return rc;
	regs->di = AGENT_PAGE + offset_in_page(call->offset);
	regs->si = call->waits ? FUTEX_WAIT_BITSET : FUTEX_WAKE_BITSET;
	regs->dx = call->value;
	regs->r10 = 0;
	regs->r8 = 0;
	regs->r9 = call->bitset;
	agent->is_in_call = true;
	return 0;
}

static long agent_ioctl(struct file *file, unsigned int cmd, unsigned long result)
{
	struct kpi_futex_agent *agent = file->private_data;

	if (current != agent->task)
		return -ENOTTY;
	if (agent->is_in_call)
		agent_finish(agent, result);
	while (!wait_event_interruptible(agent->changed, smp_load_acquire(&agent->file))) {
		const int rc = agent_begin(agent);

		if (!rc)
			return __NR_futex;
		agent_finish(agent, rc);
	}
	return -ERESTARTNOINTR;
}

static int agent_release(struct inode *inode, struct file *file)
{
	struct kpi_futex_agent *agent = file->private_data;

	WRITE_ONCE(agent->is_dead, true);
	wake_up_all(&agent->changed);
	kref_put(&agent->refs, agent_destroy);
	return 0;
}

static const struct file_operations agent_ops = {
	.owner = THIS_MODULE,
	.unlocked_ioctl = agent_ioctl,
	.release = agent_release,
};

/* Runs in the new task, whose descriptor table is empty, before its exec. */
static int agent_init(struct subprocess_info *info, struct cred *unused)
{
	struct kpi_futex_agent *agent = info->data;
	const int fd = anon_inode_getfd("[holon]", &agent_ops, agent, O_RDWR);

	if (fd < 0)
		return fd;
	kref_get(&agent->refs);
	agent->task = get_task_struct(current);
	return fd ? -EBADF : 0;
}

bool holon_is_futex_agent(void)
{
	struct file *file __free(fput) = current->mm ? NULL : fget(0);

	return file && file->f_op == &agent_ops;
}

static int agent_drop_privileges(void)
{
	struct cred *new = prepare_creds();

	if (!new)
		return -ENOMEM;
	new->uid = new->euid = new->suid = new->fsuid = KUIDT_INIT(AGENT_ID);
	new->gid = new->egid = new->sgid = new->fsgid = KGIDT_INIT(AGENT_ID);
	new->cap_permitted = new->cap_effective = new->cap_bset = CAP_EMPTY_SET;
	kpi_creds_commit(new, 0, true);
	return 0;
}

int holon_futex_agent_load(struct linux_binprm *bprm)
{
	static const u8 name[TASK_COMM_LEN] = "holon-futex";
	const int rc = kpi_bprm_begin(bprm, 0);

	if (rc)
		return rc;
	kpi_comm_set(name);
	kpi_surrogate_mask(false);
	return kpi_map(AGENT_CODE, PAGE_SIZE, PROT_READ | PROT_EXEC, MAP_PRIVATE | MAP_ANONYMOUS,
		       NULL, 0) ?:
	       kpi_poke(AGENT_CODE, holon_agent_start, holon_agent_end - holon_agent_start) ?:
	       agent_drop_privileges() ?: kpi_bprm_start(bprm, AGENT_CODE, 0, 0);
}

/*
 * Without its page, a wait fails with EFAULT, whether it is restarted or has yet to begin. One that
 * has already consumed a wake-up still returns 0.
 */
static void agent_cancel_work(struct callback_head *work)
{
	struct kpi_futex_agent *agent = container_of(work, struct kpi_futex_agent, cancel);

	/* Pairs with the xchg() in agent_cancel(), which may rely on this run for a later call. */
	smp_store_mb(agent->is_cancel_queued, false);
	if (current->mm && READ_ONCE(agent->is_cancelled))
		vm_munmap(AGENT_PAGE, PAGE_SIZE);
	kref_put(&agent->refs, agent_destroy);
	module_put(THIS_MODULE);
}

static void agent_cancel(struct kpi_futex_agent *agent)
{
	WRITE_ONCE(agent->is_cancelled, true);
	if (xchg(&agent->is_cancel_queued, true))
		return;
	kref_get(&agent->refs);
	__module_get(THIS_MODULE);
	if (holon_task_work_add(agent->task, &agent->cancel, TWA_SIGNAL)) {
		kref_put(&agent->refs, agent_destroy);
		module_put(THIS_MODULE);
	}
}

static bool agent_is_done(struct kpi_futex_agent *agent)
{
	return !smp_load_acquire(&agent->file) || READ_ONCE(agent->is_dead);
}

int kpi_futex_agent_call(struct kpi_futex_agent *agent, struct kpi_file *file,
			 const struct kpi_futex_call *call)
{
	const ktime_t timeout = min_t(u64, call->timeout_ns, KTIME_MAX);
	int ended = 0;

	if (smp_load_acquire(&agent->file))
		return -ESRCH;
	agent->call = *call;
	WRITE_ONCE(agent->is_cancelled, false);
	smp_store_release(&agent->file, get_file((struct file *)file));
	wake_up_all(&agent->changed);
	if (call->waits)
		ended = wait_event_interruptible_hrtimeout(agent->changed, agent_is_done(agent),
							   timeout);
	if (ended)
		agent_cancel(agent);
	wait_event_idle_timeout(agent->changed, agent_is_done(agent), AGENT_PATIENCE);
	if (smp_load_acquire(&agent->file))
		return -ESRCH;
	if (ended && agent->result == -EFAULT)
		return ended == -ETIME ? -ETIMEDOUT : -EINTR;
	return agent->result;
}

void kpi_futex_agent_free(struct kpi_futex_agent *agent)
{
	if (agent->task) {
		send_sig(SIGKILL, agent->task, 1);
		/* Its descriptor pins the module, and is not among the objects that are counted. */
		wait_event_idle_timeout(agent->changed, READ_ONCE(agent->is_dead), HZ);
	}
	kref_put(&agent->refs, agent_destroy);
}

int kpi_futex_agent_new(struct kpi_futex_agent **out)
{
	struct kpi_futex_agent *agent = kzalloc(sizeof(*agent), GFP_KERNEL_ACCOUNT);
	char *argv[] = { "holon-futex", NULL }, *envp[] = { NULL };
	struct subprocess_info *info;
	int rc;

	if (!agent)
		return -ENOMEM;
	kref_init(&agent->refs);
	init_waitqueue_head(&agent->changed);
	init_task_work(&agent->cancel, agent_cancel_work);
	info = call_usermodehelper_setup(AGENT_PROGRAM, argv, envp, GFP_KERNEL, agent_init, NULL,
					 agent);
	rc = info ? call_usermodehelper_exec(info, UMH_WAIT_EXEC) : -ENOMEM;
	/* A kernel that is configured without helpers reports success. */
	if (rc || !agent->task) {
		kpi_futex_agent_free(agent);
		return rc ?: -ENOENT;
	}
	*out = agent;
	return 0;
}
