// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Worker threads, which execute holonfs requests with the remote caller's credentials. */
#include <linux/cgroup.h>
#include <linux/cred.h>
#include <linux/fs_struct.h>
#include <linux/key.h>
#include <linux/kthread.h>
#include <linux/memcontrol.h>
#include <linux/pid_namespace.h>
#include <linux/sched/mm.h>
#include <linux/sched/user.h>

#include "internal.h"

/*
 * Workers are charged to the job's I/O controller without joining its cgroup: as members they would
 * keep the cgroup populated, and receive the signals that end the job.
 */
static struct cgroup_subsys_state *server_get_io(void)
{
#ifdef CONFIG_BLK_CGROUP
	guard(rcu)();
	return cgroup_get_e_css(task_dfl_cgroup(current), &io_cgrp_subsys);
#else
	return NULL;
#endif
}

static void server_charge_io(struct cgroup_subsys_state *io)
{
#ifdef CONFIG_BLK_CGROUP
	kthread_associate_blkcg(io);
#endif
}

struct kpi_server *kpi_server_new(void)
{
	struct kpi_server *server = kmalloc(sizeof(*server), GFP_KERNEL);

	if (server) {
		get_fs_root(current->fs, &server->root);
		server->pids = get_pid_ns(task_active_pid_ns(current));
		server->memcg = get_mem_cgroup_from_mm(current->mm);
		server->io = server_get_io();
		server_proc_init(server);
	}
	return server;
}

void kpi_server_free(struct kpi_server *server)
{
	server_proc_exit(server);
	if (server->io)
		css_put(server->io);
	mem_cgroup_put(server->memcg);
	put_pid_ns(server->pids);
	path_put(&server->root);
	kfree(server);
}

void kpi_server_root(struct kpi_server *server, struct kpi_path *out)
{
	*(struct path *)out = server->root;
	kpi_path_get(out);
}

static int server_work(void *arg)
{
	struct kpi_worker *worker = arg;
	int rc = unshare_fs_struct();
	struct kpi_changed unused;

	/* Charge the job for the memory of its files, such as those on a tmpfs. */
	set_active_memcg(worker->memcg);
	worker->memcg = get_mem_cgroup_from_mm(NULL);
	server_charge_io(worker->io);
	allow_kernel_signal(SIGKILL);
	*worker->error = rc;
	complete(worker->begun);
	if (!rc)
		kapi_worker_run(worker, worker->data);
	kpi_worker_done(worker, &unused);
	server_charge_io(NULL);
	free_uid(worker->user);
	set_active_memcg(NULL);
	mem_cgroup_put(worker->memcg);
	put_cred(worker->last);
	kfree(worker);
	module_put_and_kthread_exit(0);
}

struct kpi_worker *server_worker(void)
{
	bool is_one = (current->flags & (PF_KTHREAD | PF_EXITING)) == PF_KTHREAD &&
		      kthread_func(current) == server_work;

	return is_one ? kthread_data(current) : NULL;
}

int kpi_worker_spawn(struct kpi_server *server, u64 export, void *data)
{
	struct kpi_worker *worker = kmalloc(sizeof(*worker), GFP_KERNEL);
	DECLARE_COMPLETION_ONSTACK(begun);
	struct task_struct *thread;
	int rc = 0;

	if (!worker || !try_module_get(THIS_MODULE)) {
		kfree(worker);
		return -ENOMEM;
	}
	*worker = (struct kpi_worker){ .data = data, .memcg = server->memcg, .export = export,
				       .root = &server->root, .io = server->io, .begun = &begun,
				       .error = &rc };
	thread = kthread_run(server_work, worker, "holon-tree");
	if (IS_ERR(thread)) {
		kfree(worker);
		module_put(THIS_MODULE);
		return PTR_ERR(thread);
	}
	wait_for_completion(&begun);
	return rc;
}

bool holon_creds_are_of(const struct cred *cred, const struct kpi_caller *caller)
{
	return cred && __kuid_val(cred->fsuid) == caller->uid &&
	       __kgid_val(cred->fsgid) == caller->gid && cred->cap_effective.val == caller->caps &&
	       cred->group_info->ngroups == caller->groups_count &&
	       !memcmp(cred->group_info->gid, caller->groups, caller->groups_count * sizeof(u32));
}

/* Without a keyring of its own, a file system that needs a key would find root's. */
static int server_hide_keys(struct cred *new)
{
#ifdef CONFIG_KEYS
	struct key *ring = keyring_alloc("_ses", new->uid, new->gid, new, KEY_POS_ALL,
					 KEY_ALLOC_NOT_IN_QUOTA, NULL, NULL);

	if (IS_ERR(ring))
		return PTR_ERR(ring);
	key_put(new->session_keyring);
	new->session_keyring = ring;
#endif
	return 0;
}

/*
 * Pipe buffers are counted per user_struct, and new credentials inherit root's. alloc_uid() is not
 * exported, so the user's own is taken from one of their processes, such as a surrogate.
 */
static void server_charge_user(struct user_struct **known, struct cred *new)
{
	struct task_struct *task;

	if (uid_eq(new->user->uid, new->uid))
		return;
	if (!*known || !uid_eq((*known)->uid, new->uid)) {
		free_uid(*known);
		*known = NULL;
		guard(rcu)();
		for_each_process(task) {
			struct user_struct *user = __task_cred(task)->user;

			if (uid_eq(user->uid, new->uid)) {
				*known = get_uid(user);
				break;
			}
		}
	}
	if (*known) {
		free_uid(new->user);
		new->user = get_uid(*known);
	}
}

const struct cred *holon_creds_for(const struct kpi_caller *caller, struct user_struct **user)
{
	struct kpi_creds wanted = {
		.euid = caller->uid, .suid = caller->uid, .fsuid = caller->uid,
		.gid = caller->gid, .egid = caller->gid, .sgid = caller->gid, .fsgid = caller->gid,
		.cap_permitted = caller->caps, .cap_effective = caller->caps,
		.groups_count = caller->groups_count, .groups = caller->groups,
	};
	struct cred *new;
	int rc;

	new = kpi_creds_prepare(&wanted, &rc);
	if (!new)
		return ERR_PTR(rc);
	new->uid = new->fsuid; /* FUSE checks the real ID too */
	server_charge_user(user, new);
	rc = server_hide_keys(new);
	if (rc) {
		kpi_creds_drop(new);
		return ERR_PTR(rc);
	}
	return new;
}

int kpi_worker_become(struct kpi_worker *worker, const struct kpi_caller *caller)
{
	revert_creds(current_real_cred());
	if (!holon_creds_are_of(worker->last, caller)) {
		const struct cred *new = holon_creds_for(caller, &worker->user);

		if (IS_ERR(new))
			return PTR_ERR(new);
		put_cred(worker->last);
		worker->last = new;
	}
	override_creds(worker->last);
	current->fs->umask = caller->umask & S_IRWXUGO;
	return 0;
}

void kpi_worker_become_opener(struct kpi_worker *worker, struct kpi_file *file)
{
	const struct cred *opener = get_cred(((struct file *)file)->f_cred);

	override_creds(opener);
	put_cred(worker->opener);
	worker->opener = opener;
}

void kpi_worker_suppress_recall(struct kpi_worker *worker, u64 handle)
{
	worker->suppressed = handle;
}

void kpi_worker_close_private(struct kpi_worker *worker)
{
	worker->closes_private = true;
}

void kpi_worker_done(struct kpi_worker *worker, struct kpi_changed *out)
{
	revert_creds(current_real_cred());
	put_cred(worker->opener);
	if (signal_pending(current))
		flush_signals(current);
	worker->opener = NULL;
	worker->suppressed = 0;
	worker->closes_private = false;
	*out = worker->changed;
	worker->changed.count = 0;
}
