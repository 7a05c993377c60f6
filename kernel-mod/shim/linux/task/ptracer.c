// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Remembers whom the processes of jobs have permitted to trace them, with PR_SET_PTRACER.
 *
 * Yama has no interface that reads this back, and a trial would be logged as an attack. A kprobe
 * therefore sees each of Yama's prctl() calls. No job is older than the module, so none is missed.
 */
#include <linux/kprobes.h>
#include <linux/pid_namespace.h>
#include <linux/prctl.h>

#include "job_namespaces.h"
#include "ptracer.h"

/* Names a task without a reference, which would keep the PID namespace of a job that has ended. */
struct ptracer_task {
	u64 identity;
	pid_t number;
};

struct ptracer_grant {
	struct list_head link;
	struct ptracer_task process, tracer; /* the tracer is zero for PR_SET_PTRACER_ANY */
	bool is_revoked;
};

static LIST_HEAD(ptracer_grants);
static DEFINE_SPINLOCK(ptracer_lock);

static struct ptracer_task ptracer_name(struct pid *pid)
{
	return (struct ptracer_task){ pid ? pid->ino : 0, pid_nr(pid) };
}

/* NULL if the task has been reaped. Under RCU. */
static struct pid *ptracer_find(struct ptracer_task task)
{
	struct pid *pid = find_pid_ns(task.number, &init_pid_ns);

	return pid && pid->ino == task.identity ? pid : NULL;
}

/* Also removes the grants of processes that have ended. Under RCU. */
static void ptracer_replace(struct pid *process, struct ptracer_grant *new)
{
	struct ptracer_grant *it, *next;

	guard(spinlock)(&ptracer_lock);
	list_for_each_entry_safe(it, next, &ptracer_grants, link) {
		const struct pid *owner = ptracer_find(it->process);

		if (!owner || owner == process) {
			list_del(&it->link);
			kfree(it);
		}
	}
	if (new)
		list_add(&new->link, &ptracer_grants);
}

static int ptracer_on_prctl(struct kprobe *probe, struct pt_regs *regs)
{
	const int option = regs_get_kernel_argument(regs, 0);
	const unsigned long given = regs_get_kernel_argument(regs, 1);
	struct ptracer_grant *grant;
	struct pid *tracer = NULL;

	if (option != PR_SET_PTRACER || !holon_in_job(current))
		return 0;
	guard(rcu)();
	if (given && (int)given != -1) {
		tracer = find_vpid(given);
		/* The call is about to fail. */
		if (!pid_task(tracer, PIDTYPE_PID))
			return 0;
	}
	grant = kmalloc(sizeof(*grant), GFP_ATOMIC);
	if (grant) {
		grant->process = ptracer_name(task_tgid(current));
		grant->tracer = ptracer_name(tracer);
		grant->is_revoked = !given;
	}
	ptracer_replace(task_tgid(current), grant);
	return 0;
}

u32 kpi_task_ptracer(struct task_struct *task)
{
	const struct ptracer_grant *it;

	guard(rcu)();
	guard(spinlock)(&ptracer_lock);
	if (!pid_alive(task))
		return 0;
	list_for_each_entry(it, &ptracer_grants, link) {
		if (it->process.identity != task_tgid(task)->ino)
			continue;
		/* As Ptracer in ckpt has them. */
		if (!it->tracer.number)
			return it->is_revoked ? U32_MAX - 1 : U32_MAX;
		return pid_nr_ns(ptracer_find(it->tracer), task_active_pid_ns(task));
	}
	return 0;
}

/* It is called through a pointer, so it is never inlined. A kernel without Yama lacks it. */
static struct kprobe ptracer_probe = {
	.symbol_name = "yama_task_prctl",
	.pre_handler = ptracer_on_prctl,
};
static bool ptracer_is_probing;

void holon_ptracer_init(void)
{
	if (!IS_ENABLED(CONFIG_SECURITY_YAMA))
		return;
	ptracer_is_probing = !register_kprobe(&ptracer_probe);
	if (!ptracer_is_probing)
		pr_notice("holon: no kprobe: a process loses PR_SET_PTRACER when it moves\n");
}

void holon_ptracer_exit(void)
{
	struct ptracer_grant *it, *next;

	if (ptracer_is_probing)
		unregister_kprobe(&ptracer_probe);
	list_for_each_entry_safe(it, next, &ptracer_grants, link)
		kfree(it);
}
