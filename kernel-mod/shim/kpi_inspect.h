/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The interface for inspecting a process from outside, to decide whether it can migrate: its
 * relatives, credentials, descriptors and paths.
 *
 * Functions marked "own" must be called by the task itself. Included by kpi.h after kpi_task.h.
 */
#ifndef HOLON_KPI_INSPECT_H
#define HOLON_KPI_INSPECT_H

/* --- process trees (relatives.c) --- */

#define KPI_LIFE_RUNS 0
#define KPI_LIFE_VFORKED 1 /* its parent waits for its exec */
#define KPI_LIFE_ENDING 2
#define KPI_LIFE_ZOMBIE 3
#define KPI_LIFE_OUTLIVED 4 /* a first thread that has ended, while others go on */
struct kpi_relative {
	u32 tid, pid, parent, group, session; /* in the head's namespace */
	u32 life;
	s32 status; /* of a zombie */
	u32 odd_tie; /* another exit signal, or a signal at the death of a further thread */
};
/*
 * All threads of a process and of those that go with it, with a reference each: process by process,
 * parents and first threads first. Their number, of which count_max at most are written.
 */
u32 kpi_relatives(struct task_struct *head, struct task_struct **tasks, struct kpi_relative *out,
		  u32 count_max);
bool kpi_task_is_within(struct task_struct *task, struct task_struct *head); /* it, or below it */
bool kpi_task_goes_with(struct task_struct *task, struct task_struct *head); /* of its tree */
struct task_struct *kpi_task_parent(struct task_struct *task); /* a reference, or NULL */
void kpi_parent_leaves_to_init(void); /* own: when its parent ends, no subreaper gets it */
bool kpi_task_is_orphan(struct task_struct *task); /* a child of an init */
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

/* --- process state and descriptors (inspect.c, files.c, sandbox.c) --- */

/* What Landlock denies without exception: LANDLOCK_ACCESS_FS_*, _NET_*, LANDLOCK_SCOPE_*. */
struct kpi_sandbox {
	u64 files, network, scopes;
};
void kpi_sandbox_leave(void); /* own: one that it has made for itself, as far as memory allows */

/* What is so of one thread is so of the process. */
struct kpi_facts {
	u32 threads, odd_threads, children, odd_timers, itimers, executing;
	u32 barriers; /* MEMBARRIER_CMD_REGISTER_* */
	u32 traced, tracing, vforking, vforked, stopped, exiting, kernel, seccomp, io_uring;
	u32 compat; /* no 64-bit program, or one with an LDT or permissions for I/O ports */
	u32 sysv_undo, other_namespaces, real_time, chrooted;
	u32 files_shared, fs_shared, mm_shared; /* with another process */
	s32 pgid, sid, leader_of_session, has_tty, umask;
	u32 uid, euid, suid, fsuid, gid, egid, sgid, fsgid;
	u32 groups_count, securebits, no_new_privs, dumpable, user_ns_other;
	u64 cap_inheritable, cap_permitted, cap_effective, cap_bset, cap_ambient;
	u64 map_count;
	struct kpi_times times;
	u64 rlim_cur[16], rlim_max[16];
	u32 confined; /* a security module treats it otherwise than init, but for this: */
	u32 sandboxed; /* it is alone in a sandbox of its own making */
	struct kpi_sandbox sandbox;
	u32 affinity, bound; /* to some processors; to some memory nodes */
	u32 keyed; /* has a keyring of its own with something in it */
	u32 controls; /* of the processor or of system calls, set by prctl and its like */
	struct kpi_attributes attributes;
	u8 comm[16];
};

/* init: the task whose namespaces are the job's. */
int kpi_facts(struct task_struct *task, struct task_struct *init, struct kpi_facts *out);
/* Whether it sleeps where no signal wakes it, and did nothing else for that long: waits so long. */
bool kpi_task_stuck(struct task_struct *task, u32 watch_us);
s64 kpi_groups(struct task_struct *task, u32 *out, u32 count_max);

struct kpi_fd {
	u32 fd, cloexec;
	struct kpi_file *file; /* a reference */
};
/* From *next on; at most count_max; their number. *next: where to go on, or ~0. */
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
	u32 by_program; /* a user's program serves its file system: it need not answer */
	u64 pos, dev, ino, rdev, size, mtime_ns, nlink, magic;
	u64 refs; /* to the open file, all over the node */
};
void kpi_tfile_info(struct kpi_file *file, struct kpi_tfile_info *out);
s64 kpi_file_path(struct kpi_file *file, u8 *out, size_t len); /* length */
s64 kpi_tfile_name(struct kpi_file *file, u8 *out, size_t len); /* last component */
/* Whether it holds a lock or lease through this open file, or as a process on this file. */
bool kpi_file_locked(struct kpi_file *file, struct task_struct *task);
struct kpi_file *kpi_task_exe(struct task_struct *task); /* a reference or NULL */
s64 kpi_task_root(struct task_struct *task, u8 *out, size_t len); /* its path's length */
int kpi_file_seek(struct kpi_file *file, u64 pos);
/* Those of the mask, as fcntl would: of O_APPEND, O_NONBLOCK and O_NOATIME. */
void kpi_file_flags_set(struct kpi_file *file, u32 mask, u32 flags);
int kpi_file_refresh(struct kpi_file *file); /* asks its server for size and times */

/* --- paths (paths.c) --- */

#define KPI_MAY_EXEC 1
#define KPI_MAY_WRITE 2
#define KPI_MAY_READ 4
struct kpi_inode {
	u64 number, born_ns; /* born_ns 0: not known */
};
int kpi_file_inode(struct kpi_file *file, struct kpi_inode *out); /* asks no server */
/*
 * 0 if the task, with its root and its present rights, gets this very file by the file's path, and
 * may use it so (KPI_MAY_*). ask: a file server is asked about each part of the path.
 */
int kpi_file_found(struct kpi_file *file, struct task_struct *task, u32 may, bool ask);
#define KPI_HANDLE_LEN_MAX 128
struct kpi_handle {
	u32 kind, len; /* len: of whole words */
	u8 bytes[KPI_HANDLE_LEN_MAX];
};
/* What its file system knows it by, if the task may use it so now (KPI_MAY_*). */
int kpi_file_handle(struct kpi_file *file, struct task_struct *task, u32 may,
		    struct kpi_handle *out);
s64 kpi_file_mount(struct kpi_file *file, u8 *out, size_t len); /* path of its mount's root */
/* own: opens what a handle names in the file system that mount lies in */
struct kpi_file *kpi_handle_open(struct kpi_file *mount, const struct kpi_handle *handle, u32 may,
				 u32 flags, int *err);
struct kpi_file *kpi_task_cwd(struct task_struct *task, int *err); /* a reference, or NULL */
/* Command line and environment, as they are in its memory now; cut to len. Their length. */
s64 kpi_task_strings(struct task_struct *task, u8 *out, u32 len);

#endif
