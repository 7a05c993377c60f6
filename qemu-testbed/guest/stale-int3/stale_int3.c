// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Keeps an emulated guest from panicking on a breakpoint that is no longer there.
 *
 * To toggle a static key or a tracepoint, Linux writes int3 over the first byte of an instruction,
 * changes the other bytes, and then replaces the int3. QEMU's multi-threaded emulation discards
 * its translation of the instruction before each write, so another virtual CPU can translate the
 * int3 again just before it is replaced. That translation then stays in use, and the kernel
 * panics with "Oops: int3".
 *
 * This handler acts only if the memory does not contain the breakpoint that the CPU claims to have
 * executed, so it hides no bug of the kernel or of Holon.
 */
#include <linux/kdebug.h>
#include <linux/module.h>
#include <linux/uaccess.h>
#include <asm/processor-flags.h>
#include <asm/text-patching.h>

static unsigned long recovered;
module_param(recovered, ulong, 0444);
MODULE_PARM_DESC(recovered, "Approximate number of stale breakpoints so far");

/*
 * Any store makes QEMU discard the translation. This one is atomic and changes no bit, so it cannot
 * undo a concurrent patch. text_poke() is not exported and write_cr0() refuses to clear WP, hence
 * the assembly. Interrupts are disabled in the breakpoint handler.
 */
static void discard_translation(u8 *text)
{
	unsigned long cr0;

	asm volatile("mov %%cr0, %0" : "=r"(cr0));
	asm volatile("mov %1, %%cr0; lock orb $0, %0; mov %2, %%cr0"
		     : "+m"(*text)
		     : "r"(cr0 & ~X86_CR0_WP), "r"(cr0)
		     : "cc", "memory");
}

static int on_trap(struct notifier_block *block, unsigned long kind, void *data)
{
	struct pt_regs *regs = ((struct die_args *)data)->regs;
	u8 *text, opcode;

	if (kind != DIE_INT3 || user_mode(regs))
		return NOTIFY_DONE;
	text = (u8 *)(regs->ip - INT3_INSN_SIZE);
	if (copy_from_kernel_nofault(&opcode, text, 1) || opcode == INT3_INSN_OPCODE)
		return NOTIFY_DONE;

	discard_translation(text);
	regs->ip = (unsigned long)text;
	recovered++;
	return NOTIFY_STOP;
}

static struct notifier_block notifier = { .notifier_call = on_trap };

static int __init stale_int3_init(void)
{
	return register_die_notifier(&notifier);
}
module_init(stale_int3_init);

MODULE_DESCRIPTION("Recovers from stale breakpoints under QEMU's emulation");
MODULE_LICENSE("Dual BSD/GPL");
