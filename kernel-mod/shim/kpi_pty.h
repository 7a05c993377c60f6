/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/*
 * The state of pseudoterminals. Included by kpi.h. The functions are described in
 * kapi/src/fd/pty.rs. The values of the mode bits are stored in checkpoints.
 */
#ifndef HOLON_KPI_PTY_H
#define HOLON_KPI_PTY_H

#define KPI_PTY_SETTINGS_LEN 44
#define KPI_PTY_PROCESSED_MAX 4096

enum kpi_pty_role {
	KPI_PTY_MASTER,
	KPI_PTY_SLAVE,
	KPI_PTY_CONTROLLING, /* the slave, opened as /dev/tty */
};

#define KPI_PTY_PACKETS 1
#define KPI_PTY_LOCKED 2 /* the slave cannot be opened yet */
#define KPI_PTY_EXCLUSIVE 4
#define KPI_PTY_SLAVE_CLOSED 8 /* reads of the master fail */

#define KPI_PTY_END_STOPPED 1
#define KPI_PTY_END_SUSPENDED 2 /* by tcflow(), so that no key restarts it */
#define KPI_PTY_END_QUOTING 4
#define KPI_PTY_END_ERASING 8

struct kpi_pty_file {
	u64 terminal; /* an address, for comparison only */
	enum kpi_pty_role role;
};

struct kpi_pty_state {
	u32 number, user, group, mode;
	u32 session, foreground;
	u32 modes;
	u16 size[4];
	u8 settings[KPI_PTY_SETTINGS_LEN];
	u8 packet_status;
	/* The rest is not restored. */
	bool is_supported, has_foreign_session, has_pending_echo;
	bool lacks_scratch; /* no terminal could be opened to find out whether it is supported */
	u32 open_files; /* of both ends, except those that were hung up */
};

/* `len` and `line_ends_len` are the sizes of the buffers, and then of their content. */
struct kpi_pty_queue {
	u8 *unread, *line_ends;
	u32 len, line_ends_len, processed_len;
	u32 columns[2];
	u32 modes;
};

/* --- fd/pty.c --- */

bool kpi_pty_file_of(struct kpi_file *file, struct kpi_pty_file *out);
int kpi_pty_state_of(struct kpi_file *master, struct task_struct *viewer,
		     struct kpi_pty_state *out);
int kpi_pty_peek(struct kpi_file *master, struct kpi_pty_queue *input,
		 struct kpi_pty_queue *output);
struct kpi_file *kpi_pty_open_slave(struct kpi_file *master, u32 flags, int *err); /* own */
int kpi_pty_control(struct kpi_file *master, struct task_struct *task);
int kpi_pty_restore(struct kpi_file *master, const struct kpi_pty_state *state,
		    const struct kpi_pty_queue *input, const struct kpi_pty_queue *output);

#endif
