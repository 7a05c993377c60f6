// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Lets a signal handler interrupt a call that a freeze has rewound. The kernel restarts a call by
 * returning to its instruction. A handler that runs before the thread has executed that again does
 * not end the call, which may then block forever. After a move this takes long, because the thread
 * may have to fetch its code and its rseq area first.
 *
 * The thread therefore carries a mark in r11. SYSCALL overwrites that register, so the mark lasts
 * exactly until the call is made again, and is part of any image that is taken meanwhile. A program
 * that forges one only disturbs its own calls. Calls with a restart block need no mark, because
 * they fail with EINTR after any sigreturn.
 */
#include <linux/pagemap.h>
#include <linux/sched/signal.h>
#include <linux/sched/task_stack.h>
#include <linux/tracepoint.h>
#include <asm/cpufeature.h>

#include "rseq.h"
#include "syscall_guard.h"
#include "syscall_resume.h"

#define REWOUND_MAGIC 0x646e756f7765725fULL

static struct tracepoint *rewound_point;

/* `next` is the address after the call, and `code` its restart code. */
static unsigned long rewound_mark(unsigned long next, unsigned long number, long code)
{
	return REWOUND_MAGIC ^ next ^ (number << 32) ^ ((unsigned long)code << 48);
}

/* The restart code of that call, or 0 if it is not marked. */
static long rewound_code(const struct pt_regs *regs, unsigned long next, unsigned long number)
{
	if (regs->r11 == rewound_mark(next, number, -ERESTARTSYS))
		return -ERESTARTSYS;
	return regs->r11 == rewound_mark(next, number, -ERESTARTNOHAND) ? -ERESTARTNOHAND : 0;
}

/* Also if the kernel has yet to rewind the call, or the mark would apply to a later one. */
static void rewound_unmark(struct pt_regs *regs)
{
	if (rewound_code(regs, regs->ip + SYSCALL_INSN_LEN, regs->ax) ||
	    rewound_code(regs, regs->ip, regs->orig_ax))
		regs->r11 = regs->flags;
}

/*
 * A rewind brings back the mask that a call like ppoll(2) has replaced. That delivers any signal
 * which only the call has blocked, and which therefore must not end it.
 */
static bool rewound_unblocks_signals(void)
{
	return test_restore_sigmask() && (current->blocked.sig[0] & ~current->saved_sigmask.sig[0]);
}

/* Brings in what the thread touches on its way back into the call. */
static void rewound_fetch_pages(const struct pt_regs *regs)
{
	struct kpi_thread_state state = {};

	holon_rseq_get(&state);
	if (state.rseq)
		fault_in_readable(u64_to_user_ptr(state.rseq), 1);
	fault_in_readable((char __user *)regs->ip - SYSCALL_INSN_LEN, SYSCALL_INSN_LEN);
}

void holon_rewound_mark(void)
{
	const bool has_fred = cpu_feature_enabled(X86_FEATURE_FRED);
	struct pt_regs *regs = current_pt_regs();
	const long code = regs->ax;

	/* Under FRED, SYSCALL preserves r11, and so would never remove the mark of another node. */
	if (has_fred)
		rewound_unmark(regs);
	if (kpi_current_exiting() || regs->orig_ax == -1 || holon_timeout_get() ||
	    (code != -ERESTARTSYS && code != -ERESTARTNOHAND))
		return;
	/* `int $0x80` preserves both cx and r11. Without a mark, the delay is only kept short. */
	if (has_fred || regs->cx != regs->ip || rewound_unblocks_signals())
		rewound_fetch_pages(regs);
	else
		regs->r11 = rewound_mark(regs->ip, regs->orig_ax, code);
}

static void rewound_on_signal(void *data, int signo, struct kernel_siginfo *info,
			      struct k_sigaction *action)
{
	struct pt_regs *regs = current_pt_regs();
	long code;

	if (action->sa.sa_handler == SIG_IGN || action->sa.sa_handler == SIG_DFL)
		return;
	code = rewound_code(regs, regs->ip + SYSCALL_INSN_LEN, regs->ax);
	rewound_unmark(regs);
	if (!code || (code == -ERESTARTSYS && (action->sa.sa_flags & SA_RESTART)))
		return;
	regs->ip += SYSCALL_INSN_LEN;
	regs->ax = -EINTR;
}

static void rewound_match(struct tracepoint *point, void *unused)
{
	if (!strcmp(point->name, "signal_deliver"))
		rewound_point = point;
}

int holon_rewound_init(void)
{
	for_each_kernel_tracepoint(rewound_match, NULL);
	if (!rewound_point)
		return -ENOENT;
	return tracepoint_probe_register(rewound_point, rewound_on_signal, NULL);
}

void holon_rewound_fini(void)
{
	tracepoint_probe_unregister(rewound_point, rewound_on_signal, NULL);
}
