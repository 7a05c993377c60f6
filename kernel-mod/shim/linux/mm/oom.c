// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* The OOM notifier, and tracking of the mm_users references that delay exit_mmap(). */
#include <linux/notifier.h>
#include <linux/oom.h>
#include <linux/sched/mm.h>

#include "kpi.h"

/*
 * The address spaces that kpi_mm_try_get() has pinned, with one entry per pin. If a process exits
 * meanwhile, it leaves the task list with its memory still allocated, and the OOM killer would
 * choose another victim. The entry of the last pin therefore stays until that memory is free. Each
 * entry holds an mmgrab() reference. If the table is full, a pin is not tracked.
 */
static struct mm_struct *oom_pins[128];
static DEFINE_SPINLOCK(oom_pins_lock);

static bool oom_is_freed(struct mm_struct *mm)
{
	/* exit_mmap() does not set the flag if nothing was mapped. */
	return mm_flags_test(MMF_OOM_SKIP, mm) ||
	       (!atomic_read(&mm->mm_users) && !READ_ONCE(mm->map_count));
}

/* Replaces one entry that equals `old`. NULL also matches an entry whose memory has been freed. */
static void oom_pin_replace(struct mm_struct *old, struct mm_struct *new)
{
	if (new)
		mmgrab(new);
	spin_lock(&oom_pins_lock);
	for (int i = 0; i < ARRAY_SIZE(oom_pins); i++) {
		if (oom_pins[i] == old || (!old && oom_is_freed(oom_pins[i]))) {
			swap(oom_pins[i], new);
			break;
		}
	}
	spin_unlock(&oom_pins_lock);
	if (new)
		mmdrop(new);
}

bool kpi_mm_try_get(struct mm_struct *mm)
{
	if (!mmget_not_zero(mm))
		return false;
	if (mm != current->mm)
		oom_pin_replace(NULL, mm);
	return true;
}

void kpi_mm_put_async(struct mm_struct *mm)
{
	if (mm != current->mm && atomic_add_unless(&mm->mm_users, -1, 1))
		oom_pin_replace(mm, NULL);
	else
		mmput_async(mm);
}

bool kpi_oom_is_exit_pending(void)
{
	guard(spinlock)(&oom_pins_lock);
	for (int i = 0; i < ARRAY_SIZE(oom_pins); i++) {
		struct mm_struct *mm = oom_pins[i];
		int pins = 0;

		if (!mm || oom_is_freed(mm))
			continue;
		for (int j = i; j < ARRAY_SIZE(oom_pins); j++)
			pins += oom_pins[j] == mm;
		if (atomic_read(&mm->mm_users) <= pins)
			return true;
	}
	return false;
}

void kpi_oom_clear_pins(void)
{
	for (int i = 0; i < ARRAY_SIZE(oom_pins); i++)
		oom_pin_replace(READ_ONCE(oom_pins[i]), NULL);
}

static int holon_oom_notify(struct notifier_block *block, unsigned long unused, void *freed)
{
	*(unsigned long *)freed += kapi_mm_oom();
	return NOTIFY_OK;
}

static struct notifier_block holon_oom_nb = { .notifier_call = holon_oom_notify };

int kpi_oom_register(void)
{
	return register_oom_notifier(&holon_oom_nb);
}

void kpi_oom_unregister(void)
{
	unregister_oom_notifier(&holon_oom_nb);
}
