// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* User memory for a kernel thread. */
#include <linux/kthread.h>
#include <linux/mman.h>
#include <linux/sched/mm.h>

#include "user_scratch.h"

int holon_scratch_begin(struct holon_scratch *scratch, struct task_struct *init, size_t len)
{
	unsigned long at;

	if (!(current->flags & PF_KTHREAD) || current->mm)
		return -EINVAL;
	*scratch = (struct holon_scratch){ .mm = get_task_mm(init), .len = len };
	if (!scratch->mm)
		return -ESRCH;
	kthread_use_mm(scratch->mm);
	at = vm_mmap(NULL, 0, len, PROT_READ | PROT_WRITE,
		     MAP_PRIVATE | MAP_ANONYMOUS | MAP_POPULATE, 0);
	if (IS_ERR_VALUE(at)) {
		holon_scratch_end(scratch);
		return -ENOMEM;
	}
	scratch->at = (u8 __user *)at;
	return 0;
}

void holon_scratch_end(struct holon_scratch *scratch)
{
	if (scratch->at)
		vm_munmap((unsigned long)scratch->at, scratch->len);
	kthread_unuse_mm(scratch->mm);
	mmput(scratch->mm);
}
