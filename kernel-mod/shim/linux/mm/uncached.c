// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Mappings that never get a page. A fault is handled in task work, where the thread holds no lock.
 * That work precedes signal delivery, and also a freeze, because park_run() lets all other work go
 * first. kpi_park_quiesce() covers its last instructions at unload.
 */
#include <linux/file.h>
#include <linux/futex.h>
#include <linux/module.h>
#include <linux/pid_namespace.h>
#include <linux/ptrace.h>
#include <linux/sched/task_stack.h>
#include <linux/slab.h>
#include <linux/uaccess.h>
#include <asm/syscall.h>

#include "../task/job_namespaces.h"
#include "../task/syscall_guard.h"
#include "../task/task_work.h"
#include "uncached.h"

struct uncached_fault {
	struct callback_head work;
	unsigned long ip, address;
	long number; /* of the call in progress; the guard clears orig_ax if it answers the call */
	bool is_user;
};

static void uncached_emulate(struct pt_regs *regs, unsigned long address)
{
	unsigned long *const general[] = {
		&regs->ax, &regs->cx, &regs->dx, &regs->bx, &regs->sp, &regs->bp, &regs->si,
		&regs->di, &regs->r8, &regs->r9, &regs->r10, &regs->r11, &regs->r12, &regs->r13,
		&regs->r14, &regs->r15,
	};
	struct kpi_trap trap = { .ip = regs->ip, .flags = regs->flags, .address = address,
				 .thread = task_pid_vnr(current) };
	const unsigned long status = X86_EFLAGS_CF | X86_EFLAGS_PF | X86_EFLAGS_AF |
				     X86_EFLAGS_ZF | X86_EFLAGS_SF | X86_EFLAGS_OF;

	for (int i = 0; i < ARRAY_SIZE(general); i++)
		trap.general[i] = *general[i];
	if (user_64bit_mode(regs))
		trap.code_len = sizeof(trap.code) -
				copy_from_user(trap.code, (u8 __user *)regs->ip, sizeof(trap.code));
	if (!kapi_uncached_trap(&trap)) {
		force_sig(SIGBUS);
		return;
	}
	for (int i = 0; i < ARRAY_SIZE(general); i++)
		*general[i] = trap.general[i];
	regs->ip = trap.ip;
	regs->flags = (regs->flags & ~status) | (trap.flags & status);
}

/* A call that has ignored the fault, as MAP_POPULATE does, keeps its result. */
static void uncached_repeat_call(struct pt_regs *regs, long number)
{
	struct kpi_syscall call;

	if (number == -1 || syscall_get_error(current, regs) != -EFAULT)
		return;
	holon_syscall_read(regs, &call);
	call.number = number;
	if (kapi_uncached_call_failed(&call))
		holon_syscall_rewind(regs, number);
}

static void uncached_work(struct callback_head *work)
{
	struct uncached_fault *fault = container_of(work, struct uncached_fault, work);
	struct pt_regs *regs = task_pt_regs(current);

	if (!kpi_current_exiting() && regs->ip == fault->ip) {
		if (fault->is_user)
			uncached_emulate(regs, fault->address);
		else
			uncached_repeat_call(regs, fault->number);
	}
	kfree(fault);
	module_put(THIS_MODULE);
}

vm_fault_t holon_uncached_defer(struct vm_fault *vmf, bool is_user)
{
	struct uncached_fault *fault;

	if (vmf->vma->vm_mm != current->mm ||
	    (current->flags & (PF_KTHREAD | PF_USER_WORKER | PF_EXITING | PF_SIGNALED)))
		return VM_FAULT_SIGBUS;
	fault = kmalloc(sizeof(*fault), GFP_KERNEL_ACCOUNT);
	if (!fault)
		return VM_FAULT_OOM;
	*fault = (struct uncached_fault){ .work.func = uncached_work, .ip = current_pt_regs()->ip,
					  .address = vmf->real_address, .is_user = is_user,
					  .number = syscall_get_nr(current, current_pt_regs()) };
	/* The mapped file pins the module, and only an exiting task refuses work. */
	__module_get(THIS_MODULE);
	holon_task_work_add(current, &fault->work, TWA_RESUME);
	return is_user ? VM_FAULT_NOPAGE : VM_FAULT_SIGBUS;
}

static vm_fault_t uncached_fault(struct vm_fault *vmf)
{
	return holon_uncached_defer(vmf, vmf->flags & FAULT_FLAG_USER);
}

const struct vm_operations_struct holon_uncached_ops = {
	.fault = uncached_fault,
};

u32 kpi_uncached_job(void)
{
	return holon_job_number(task_active_pid_ns(current));
}

bool kpi_uncached_find(u64 address, u64 len, struct kpi_uncached *out)
{
	struct mm_struct *mm = current->mm;
	struct vm_area_struct *vma;
	struct vma_iterator vmi;

	if (!mm || !len || address >= TASK_SIZE_MAX || mmap_read_lock_killable(mm))
		return false;
	vma_iter_init(&vmi, mm, address);
	for_each_vma_range(vmi, vma, size_add(address, len))
		if (vma->vm_ops == &holon_uncached_ops) {
			out->file = (struct kpi_file *)get_file(vma->vm_file);
			out->offset = (vma->vm_pgoff << PAGE_SHIFT) + address - vma->vm_start;
			out->flags = vma->vm_flags;
			break;
		}
	mmap_read_unlock(mm);
	return vma;
}

bool kpi_holds_robust_mutex(struct task_struct *thread)
{
	struct robust_list_head __user *at = READ_ONCE(holon_robust_list(thread));
	struct robust_list_head head;

	if (!at || access_process_vm(thread, (long)at, &head, sizeof(head), 0) != sizeof(head))
		return false;
	return head.list.next != &at->list || head.list_op_pending;
}
