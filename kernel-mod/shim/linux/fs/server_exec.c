// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Finds out whether a security module of the home would confine a program.
 *
 * The hook that decides this is not exported, and AppArmor does not show which files its profiles
 * attach to. A usermode helper therefore begins to execute the file, as a process of the job would.
 * The module's binary format sees its new credentials, and ends the exec before anything is loaded.
 */
#include <linux/binfmts.h>
#include <linux/cred.h>
#include <linux/file.h>
#include <linux/pid_namespace.h>
#include <linux/sched/task.h>
#include <linux/umh.h>

#include "../task/landlock.h"
#include "internal.h"

/* The helper keeps the machine's root directory, so no path of the job is resolved again. */
#define TRIAL_PROGRAM "/proc/self/fd/0"

struct exec_trial {
	struct list_head link;
	const struct path *path;
	const struct cred *caller;
	struct task_struct *init;
	struct task_struct *helper; /* only compared */
	bool is_answered, is_confined;
};

static LIST_HEAD(exec_trials);
static DEFINE_SPINLOCK(exec_trials_lock);

/* AppArmor attaches no profile to a path of another mount namespace. */
static int trial_enter_namespaces(struct task_struct *init)
{
	struct nsproxy *job;

	/* The function that drops the last reference is not exported, but the exit calls it. */
	if (current->nsproxy != init_task.nsproxy)
		return -EINVAL;
	scoped_guard(task_lock, init) {
		job = init->nsproxy;
		if (!job)
			return -ESRCH;
		get_nsproxy(job);
	}
	scoped_guard(task_lock, current)
		current->nsproxy = job;
	refcount_dec(&init_task.nsproxy->count);
	return 0;
}

/* SELinux chooses the new domain by the present one. */
static int trial_take_labels(struct cred *new, struct task_struct *init)
{
	const struct cred *own = override_creds(get_task_cred(init));
	struct cred *copy = prepare_creds();

	put_cred(revert_creds(own));
	if (!copy)
		return -ENOMEM;
	swap(new->security, copy->security);
	abort_creds(copy);
	return 0;
}

/* Runs in the new task, whose descriptor table is empty, before its exec. */
static int trial_init(struct subprocess_info *info, struct cred *new)
{
	struct exec_trial *trial = info->data;
	const struct cred *caller = trial->caller;
	struct file *file = dentry_open(trial->path, O_PATH, caller);
	int fd;

	if (IS_ERR(file))
		return PTR_ERR(file);
	fd = get_unused_fd_flags(0);
	if (fd < 0) {
		fput(file);
		return fd;
	}
	fd_install(fd, file);
	/* NFS and FUSE may refuse root. The permitted capabilities keep tracers away. */
	new->uid = new->euid = new->suid = new->fsuid = caller->fsuid;
	new->gid = new->egid = new->sgid = new->fsgid = caller->fsgid;
	new->cap_effective = cap_intersect(caller->cap_effective, new->cap_permitted);
	set_groups(new, caller->group_info);
	scoped_guard(spinlock, &exec_trials_lock)
		trial->helper = current;
	return fd ? -EBADF : trial_take_labels(new, trial->init) ?:
				     trial_enter_namespaces(trial->init);
}

bool holon_exec_trial_ends(struct linux_binprm *bprm)
{
	struct exec_trial *it;

	if (current->mm)
		return false;
	guard(spinlock)(&exec_trials_lock);
	list_for_each_entry(it, &exec_trials, link) {
		if (it->helper != current)
			continue;
		it->helper = NULL;
		/* CONFIG_STATIC_USERMODEHELPER substitutes another program. */
		it->is_answered = !strcmp(bprm->filename, TRIAL_PROGRAM);
		it->is_confined = holon_is_confined(bprm->cred, current_cred(), NULL);
		return true;
	}
	return false;
}

bool kpi_server_confines(struct kpi_server *server, const struct kpi_path *program)
{
	struct exec_trial trial = { .path = server_path(program), .caller = current_cred() };
	char *argv[] = { "holon-trial", NULL }, *envp[] = { NULL };
	struct subprocess_info *info;
	int rc;

	/* No active security module keeps anything in credentials. */
	if (!trial.caller->security)
		return false;
	scoped_guard(rcu)
		trial.init = get_pid_task(find_pid_ns(1, server->pids), PIDTYPE_PID);
	if (!trial.init)
		return true;
	scoped_guard(spinlock, &exec_trials_lock)
		list_add(&trial.link, &exec_trials);
	info = call_usermodehelper_setup(TRIAL_PROGRAM, argv, envp, GFP_KERNEL, trial_init, NULL,
					 &trial);
	/* The wait must not be killable, or an abandoned helper would run the program. */
	rc = info ? call_usermodehelper_exec(info, UMH_WAIT_EXEC) : -ENOMEM;
	scoped_guard(spinlock, &exec_trials_lock)
		list_del(&trial.link);
	put_task_struct(trial.init);
	if (!trial.is_answered)
		pr_notice_ratelimited("holon: a program has to start at home, because a usermode "
				      "helper could not try to execute it (error %d)\n", rc);
	return !trial.is_answered || trial.is_confined;
}
