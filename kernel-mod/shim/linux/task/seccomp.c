// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * Seccomp filters: reading them, and keeping them out of the way of Holon's own system calls.
 *
 * A restored process installs its filters with seccomp(2), and must make further system calls that
 * they may forbid. So each filter is *suspended* as soon as it is attached: the thread keeps it,
 * and passes it on to new threads, but its mode is SECCOMP_MODE_DISABLED until the process resumes.
 * The restorer cannot ask for that with a system call, so it touches a page whose fault handler
 * does it.
 */
#include <linux/anon_inodes.h>
#include <linux/filter.h>
#include <linux/kthread.h>
#include <linux/mman.h>
#include <linux/sched/task_stack.h>
#include <linux/seccomp.h>
#include <asm/seccomp.h>

#include "signal.h"

/* The length of the restorer's instruction that touches the page. */
#define SECCOMP_TOUCH_LEN 2

/* The fields at the start of the kernel's private struct seccomp_filter. */
struct seccomp_head {
	refcount_t refs, users;
	bool logs, waits_killably;
	unsigned long cache[BITS_TO_LONGS(SECCOMP_ARCH_NATIVE_NR)];
#ifdef SECCOMP_ARCH_COMPAT
	unsigned long compat_cache[BITS_TO_LONGS(SECCOMP_ARCH_COMPAT_NR)];
#endif
	struct seccomp_head *earlier;
	struct bpf_prog *program;
	void *listener;
};

/*
 * Nothing here is trusted to be a pointer, because another kernel may have another layout. The
 * cache has the calls that are always allowed. A sleep that the freeze interrupts needs one.
 */
static bool seccomp_read_filter(const void *filter, struct seccomp_head *head,
				struct sock_fprog_kern *code)
{
	struct sock_fprog_kern *saved;

	return !copy_from_kernel_nofault(head, filter, sizeof(*head)) && !head->listener &&
	       test_bit(__NR_restart_syscall, head->cache) &&
	       !get_kernel_nofault(saved, &head->program->orig_prog) &&
	       !copy_from_kernel_nofault(code, saved, sizeof(*code)) && code->len &&
	       code->len <= BPF_MAXINSNS;
}

s64 kpi_seccomp_filter(struct task_struct *task, u32 age, u8 *out, size_t room, bool *logs)
{
	/* An exiting thread gives up its filters under this lock. */
	spinlock_t *held = holon_signals_lock(task);
	struct sock_fprog_kern code;
	struct seccomp_head head;
	const void *filter;
	s64 len = 0;
	int left;

	if (!held)
		return -ESRCH;
	filter = task->seccomp.filter;
	left = filter ? atomic_read(&task->seccomp.filter_count) : 0;
	if (task->seccomp.mode == SECCOMP_MODE_STRICT)
		len = -EOPNOTSUPP;
	for (u32 i = 0; i <= age && left && len >= 0; i++) {
		if (!seccomp_read_filter(filter, &head, &code) || !head.earlier != !--left) {
			len = -EOPNOTSUPP;
			break;
		}
		filter = head.earlier;
		len = i == age ? code.len * sizeof(struct sock_filter) : 0;
	}
	if (len > 0) {
		*logs = head.logs;
		if (len <= room && copy_from_kernel_nofault(out, code.filter, len))
			len = -EOPNOTSUPP;
	}
	spin_unlock_irq(held);
	return len;
}

static void seccomp_suspend(void)
{
	guard(spinlock_irq)(&current->sighand->siglock);
	clear_syscall_work(SECCOMP);
	current->seccomp.mode = SECCOMP_MODE_DISABLED;
}

void kpi_seccomp_resume(void)
{
	guard(spinlock_irq)(&current->sighand->siglock);
	if (!current->seccomp.filter)
		return;
	current->seccomp.mode = SECCOMP_MODE_FILTER;
	set_syscall_work(SECCOMP);
}

static int seccomp_never_runs(void *unused)
{
	return 0;
}

/* Only an exit releases filters, so they are given to a kernel thread that exits at once. */
int kpi_seccomp_leave(void)
{
	struct task_struct *heir;

	if (!READ_ONCE(current->seccomp.filter))
		return 0;
	heir = kthread_create(seccomp_never_runs, NULL, "holon-seccomp");
	if (IS_ERR(heir))
		return PTR_ERR(heir);
	/* A process under the same filters must not escape them by tracing this one. */
	kpi_dumpable_set(0);
	seccomp_suspend();
	scoped_guard(spinlock_irq, &current->sighand->siglock) {
		heir->seccomp.filter = current->seccomp.filter;
		current->seccomp.filter = NULL;
		atomic_set(&current->seccomp.filter_count, 0);
	}
	kthread_stop(heir);
	return 0;
}

/* The page is never filled in, so that every touch faults. */
static vm_fault_t seccomp_page_fault(struct vm_fault *vmf)
{
	if (!(vmf->flags & FAULT_FLAG_USER) || vmf->vma->vm_private_data != current)
		return VM_FAULT_SIGBUS;
	seccomp_suspend();
	current_pt_regs()->ip += SECCOMP_TOUCH_LEN;
	return VM_FAULT_NOPAGE;
}

static int seccomp_page_mmap(struct file *file, struct vm_area_struct *vma)
{
	static const struct vm_operations_struct ops = { .fault = seccomp_page_fault };

	vm_flags_set(vma, VM_IO | VM_DONTCOPY | VM_DONTEXPAND);
	vma->vm_private_data = current;
	vma->vm_ops = &ops;
	return 0;
}

/* The file never gets a descriptor, so no program can map it. */
s64 kpi_seccomp_page_map(void)
{
	static const struct file_operations ops = {
		.owner = THIS_MODULE,
		.mmap = seccomp_page_mmap,
	};
	struct file *file = anon_inode_getfile("[holon-seccomp]", &ops, NULL, O_RDONLY);
	s64 at;

	if (IS_ERR(file))
		return PTR_ERR(file);
	at = vm_mmap(file, 0, PAGE_SIZE, PROT_READ, MAP_PRIVATE, 0);
	fput(file);
	return at;
}
