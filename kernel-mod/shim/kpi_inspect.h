/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The interface for inspecting a process from outside, to decide whether it can migrate: its
 * relatives, credentials, descriptors and paths.
 *
 * Functions marked "own" must be called by the task itself. Included by kpi.h after kpi_task.h.
 */
#ifndef HOLON_KPI_INSPECT_H
#define HOLON_KPI_INSPECT_H

/* --- process trees (task/relatives.c) --- */

#define KPI_LIFE_RUNS 0
#define KPI_LIFE_VFORKED 1 /* its parent waits for its exec */
#define KPI_LIFE_ENDING 2
#define KPI_LIFE_ZOMBIE 3
#define KPI_LIFE_OUTLIVED 4 /* a main thread that has exited before the others */
struct kpi_relative {
	u32 tid, pid, parent, group, session; /* in the root's namespace */
	u32 life;
	s32 status; /* of a zombie */
	u32 vfork_waiter; /* the thread of its parent that waits for its exec, or 0 */
	u8 exit_signal;
	u32 odd_exit_signal; /* other than SIGCHLD */
	u32 odd_death_signal; /* tied to a thread other than the parent's main thread */
};
/*
 * Lists up to count_max threads of a tree, with a reference to each, and returns their total. They
 * are grouped by process, with parents and main threads first.
 */
u32 kpi_relatives(struct task_struct *root, struct task_struct **tasks, struct kpi_relative *out,
		  u32 count_max);
bool kpi_task_is_within(struct task_struct *task, struct task_struct *root); /* it, or below it */
bool kpi_task_in_tree(struct task_struct *task, struct task_struct *root); /* of its tree */
struct kpi_companion;
/* Makes an orphan a part of the tree of another child of the init. NULL without memory. */
struct kpi_companion *kpi_companion_add(struct task_struct *orphan, struct task_struct *root);
void kpi_companion_remove(struct kpi_companion *companion);
struct kpi_reserved_pids;
/* Keeps forks from taking these IDs of the root's namespace. NULL without IDs or memory. */
struct kpi_reserved_pids *kpi_pids_reserve(struct task_struct *root, const u32 *ids, u32 count);
void kpi_pids_release(struct kpi_reserved_pids *reserved);
struct task_struct *kpi_task_parent(struct task_struct *task); /* a reference, or NULL */
void kpi_bypass_subreapers(void); /* own: when its parent ends, no subreaper gets it */
u64 kpi_task_own_pages(struct task_struct *task);
bool kpi_task_is_orphan(struct task_struct *task); /* a child of an init */
/* These two are described in kapi/src/task/relatives.rs. The first may sleep. */
bool kpi_task_has_outside_pidfd(struct task_struct *root);
bool kpi_task_has_outside_followers(struct task_struct *root);
struct task_struct *kpi_thread_find(struct pid_namespace *ns, s32 tid); /* a reference, or NULL */
s32 kpi_thread_id_here(struct task_struct *thread); /* in the caller's namespace */
struct task_struct *kpi_thread_current(void); /* a reference */
u32 kpi_thread_id(void); /* own */
struct kpi_leftovers {
	u32 threads, children;
	u32 interval_timers; /* a bit for each ITIMER_* */
	s32 posix_timer; /* one of them, or -1 */
};
void kpi_leftovers(struct kpi_leftovers *out); /* own */

/* --- jobs (task/job_namespaces.c) --- */

struct kpi_job;
/*
 * Records the settings of a job's namespaces and marks it as a job. NULL if out of memory. balanced
 * is the job's number if kpi_load_list() is to report its processes, and otherwise 0.
 */
struct kpi_job *kpi_job_register(struct task_struct *init, struct pid_namespace *ns, u32 balanced);
void kpi_job_set_number(struct kpi_job *job, u32 number);
void kpi_job_unregister(struct kpi_job *job);

/* --- process state and descriptors (task/inspect.c, fd/file_ref.c, task/landlock.c) --- */

/* What Landlock denies without exception: LANDLOCK_ACCESS_FS_*, _NET_*, LANDLOCK_SCOPE_*. */
struct kpi_sandbox {
	u64 files, network, scopes;
};
/* A bit for each word in which the LSM state of its credentials differs from the caller's. */
u64 kpi_task_security_differences(struct task_struct *task);
/* False if this kernel is known to lack one of these accesses. */
bool kpi_sandbox_is_supported(const struct kpi_sandbox *denied);
/* Own: records the sandbox that a restore has created, unless the kernel reports new sandboxes. */
void kpi_sandbox_adopt(const struct kpi_sandbox *denied);
void kpi_sandbox_leave(void); /* own: leaves a sandbox that it has created, unless out of memory */

/* What a process shares with other processes. */
struct kpi_shared {
	u32 files, fs, mm;
	u32 vforking; /* a vfork child is borrowing its address space */
};
/* For all of these processes, in a single walk of the process list. out must be zeroed. */
int kpi_shared_find(struct task_struct *const *tasks, struct kpi_shared *out, u32 count);

#define KPI_CONTROL_PERF 0x1
#define KPI_CONTROL_SPECULATION 0x2
#define KPI_CONTROL_TRAPS 0x4
#define KPI_CONTROL_DISPATCH 0x8
#define KPI_CONTROL_MACHINE_CHECK 0x10
#define KPI_CONTROL_IO_FLUSHER 0x20
#define KPI_CONTROL_CORE_COOKIE 0x40
#define KPI_CONTROL_CLAMP 0x80
#define KPI_CONTROL_TAGGED 0x100

/* A flag is set if it holds for any thread of the process. */
struct kpi_facts {
	u32 threads, children, odd_timers, itimers, executing;
	/* The ID of a thread that differs from the main thread in this respect, or 0. */
	u32 thread_creds, thread_files, thread_fs, thread_namespaces, thread_seccomp;
	u32 real_time; /* the ID of a thread with such a policy, or 0 */
	u32 barriers; /* MEMBARRIER_CMD_REGISTER_* */
	u32 traced, tracing, vforked, stopped, exiting, kernel;
	u32 seccomp, io_uring_filter;
	u32 pollers; /* the number of io_uring's polling threads */
	u32 compat, ldt, io_ports;
	u32 other_namespaces, other_cgroup; /* than the job's init */
	u32 job_control; /* it is an interactive shell, if it has a controlling terminal */
	u32 stopped_in_vdso;
	u32 sem_undo; /* it has used SEM_UNDO or created a thread */
	u32 thread_sem_undo; /* a thread does not share the main thread's adjustments */
	/* The objects in the job's IPC namespace, and changes to its namespaces' settings. */
	u32 sysv_semaphores, sysv_queues, sysv_memory, posix_queues;
	u32 hostname_changed, sysctl_changed;
	struct kpi_shared shared; /* left zero by kpi_facts */
	s32 pgid, sid, leader_of_session, has_tty, umask;
	u32 uid, euid, suid, fsuid, gid, egid, sgid, fsgid;
	u32 groups_count, securebits, no_new_privs, dumpable, user_ns_other;
	u64 cap_inheritable, cap_permitted, cap_effective, cap_bset, cap_ambient;
	u64 map_count;
	struct kpi_times times;
	u64 rlim_cur[16], rlim_max[16];
	/* a security module confines it beyond init, not counting the sandbox below */
	u32 confined;
	u32 sandboxed; /* it is alone in a sandbox of its own making */
	u32 sandbox_shared; /* it made a sandbox that another process may be in */
	struct kpi_sandbox sandbox;
	u32 affinity, bound; /* a thread has a CPU mask; a NUMA memory policy */
	u32 keyed; /* has a keyring of its own with something in it */
	u32 controls; /* KPI_CONTROL_* */
	struct kpi_attributes attributes;
	u8 comm[16];
};

/* init: the task whose namespaces are the job's. */
int kpi_facts(struct task_struct *task, struct task_struct *init, struct kpi_facts *out);
/* Whether it stays in uninterruptible sleep for watch_us. Returns as soon as it has run. */
bool kpi_task_stuck(struct task_struct *task, u32 watch_us);
s64 kpi_groups(struct task_struct *task, u32 *out, u32 count_max);

struct kpi_fd {
	u32 fd, cloexec;
	struct kpi_file *file; /* a reference */
};
/* Lists up to count_max descriptors from *next on, and advances *next, to ~0 at the end. */
s64 kpi_fds(struct task_struct *task, u32 *next, struct kpi_fd *out, u32 count_max);

#define KPI_TFILE_REGULAR 1
#define KPI_TFILE_DIR 2
#define KPI_TFILE_CHAR 3
#define KPI_TFILE_BLOCK 4
#define KPI_TFILE_FIFO 5
#define KPI_TFILE_SOCKET 6
#define KPI_TFILE_ANON 7 /* anonymous inode: see kpi_tfile_name */
#define KPI_TFILE_OTHER 8
struct kpi_tfile_info {
	u32 kind, flags, mode, unlinked;
	u32 nameless; /* lives on a mount without paths: pipe, socket, memfd */
	u32 is_tty;
	u32 has_owner; /* F_SETOWN, F_SETSIG, dnotify or a lease has set up signals for it */
	u32 tty_has_owner; /* the same for a terminal, for which has_owner is 0 */
	u32 by_program; /* a user process serves its file system, and may never reply */
	u64 pos, dev, ino, rdev, size, mtime_ns, nlink, magic;
	u64 refs; /* to the open file, all over the node */
};
void kpi_tfile_info(struct kpi_file *file, struct kpi_tfile_info *out);
/* Whether its I/O signals still reach their owner once `root` is the surrogate of its tree. */
bool kpi_file_signals_follow(struct kpi_file *file, struct task_struct *root);
s64 kpi_file_path(struct kpi_file *file, u8 *out, size_t len); /* length */
s64 kpi_tfile_name(struct kpi_file *file, u8 *out, size_t len); /* last component */
const void *kpi_file_inode_id(struct kpi_file *file); /* only for comparison */
u64 kpi_file_writers(struct kpi_file *file); /* open files of its inode on this node */
u64 kpi_file_writable_mappings(struct kpi_file *file); /* shared ones of its inode, likewise */
struct kpi_file *kpi_task_exe(struct task_struct *task); /* a reference or NULL */
s64 kpi_task_root(struct task_struct *task, u8 *out, size_t len); /* its path's length */
int kpi_file_seek(struct kpi_file *file, u64 pos);
void kpi_file_read_ahead(struct kpi_file *file, u64 pos, u64 len);
/* Those of the mask, as fcntl would: of O_APPEND, O_NONBLOCK and O_NOATIME. */
void kpi_file_flags_set(struct kpi_file *file, u32 mask, u32 flags);

/* --- locks (fd/file_locks.c); the functions are described in kapi/src/fd/file_locks.rs --- */
#define KPI_LOCKS_OF_FILE 1
#define KPI_LOCKS_POSIX 2
#define KPI_LOCKS_LEASE 4
#define KPI_LOCKS_FIXED_OWNER 8
u32 kpi_task_locks(struct kpi_file *file, struct task_struct *task);
u32 kpi_owner_locks(struct kpi_file *file, u64 owner);
u64 kpi_lock_owner(struct task_struct *task);
void kpi_locks_detach(struct kpi_file *file, struct task_struct *task, u64 owner);
void kpi_locks_attach(struct kpi_file *file, u64 owner);
void kpi_locks_release(struct kpi_file *file, u64 owner);
void kpi_locks_rename(bool is_leaving);
struct kpi_held_lock {
	u64 file, owner; /* addresses, for comparison only */
	u64 first, last;
	bool is_flock, is_exclusive;
};
struct kpi_adjustment {
	u32 set;
	u16 index;
	short amount;
};
/* These fill in at most `room` entries, and return how many there are. */
s64 kpi_inode_locks(struct kpi_file *file, struct kpi_held_lock *out, size_t room);
s64 kpi_sem_adjustments(struct task_struct *task, struct kpi_adjustment *out, size_t room);

/* --- fd/provided.c; the functions are described in kapi/src/fd/provided.rs --- */
struct kpi_file *kpi_file_mapped_at(u64 address);
int kpi_file_open_inode(struct kpi_file *file, u32 flags, bool checks, struct kpi_file **out);

/* --- paths (fd/paths.c) --- */

#define KPI_MAY_EXEC 1
#define KPI_MAY_WRITE 2
#define KPI_MAY_READ 4
struct kpi_inode {
	u64 number, born_ns; /* born_ns 0: not known */
};
int kpi_file_inode(struct kpi_file *file, struct kpi_inode *out); /* asks no server */
/*
 * Returns 0 if the file's path leads the task to this same file, and its credentials permit the
 * access (KPI_MAY_*). With ask, each path component is revalidated with the file server.
 */
int kpi_file_found(struct kpi_file *file, struct task_struct *task, u32 may, bool ask);
struct kpi_file *kpi_task_cwd(struct task_struct *task, int *err); /* a reference, or NULL */

#endif
