// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/*
 * All shims as one unit of compilation. Nearly all of a shim's time in the compiler goes to the
 * kernel's headers, and DKMS compiles on each node for each kernel. So no two shims may have a
 * static name in common: `cargo xtask check` finds those that the compiler would take for one.
 */

/* Base. */
#include "alloc.c"
#include "chardev.c"
#include "clock.c"
#include "group.c"
#include "lock.c"
#include "log.c"
#include "module.c"
#include "net.c"
#include "net_guard.c"
#include "net_inlet.c"
#include "net_io.c"
#include "rtmutex.c"
#include "shrink.c"
#include "sysctl.c"
#include "thread.c"
#include "uaccess.c"
#include "wait.c"

/* Memory. */
#include "mm_bring_back.c"
#include "mm_chunk.c"
#include "mm_fault.c"
#include "mm_fault_around.c"
#include "mm_insert.c"
#include "mm_node.c"
#include "mm_oom.c"
#include "mm_page.c"
#include "mm_pagemap.c"
#include "mm_pool.c"
#include "mm_region.c"
#include "mm_rswap.c"
#include "mm_serve.c"
#include "mm_tasks.c"
#include "pack.c"

/* Processes. */
#include "attributes.c"
#include "binfmt.c"
#include "creds.c"
#include "ctlfile.c"
#include "exit.c"
#include "files.c"
#include "inspect.c"
#include "locks.c"
#include "park.c"
#include "paths.c"
#include "regs.c"
#include "restart.c"
#include "restore.c"
#include "signal.c"
#include "standin.c"
#include "surrogate.c"
#include "task.c"
#include "vma.c"

/* Files. */
#include "rfile_fs.c"
#include "rfile_info.c"
#include "rfile_ops.c"
#include "rfile_step.c"
#include "rfile_tty.c"
#include "rfile_watch.c"

/* The file tree. */
#include "home_file.c"
#include "home_path.c"
#include "home_trigger.c"
#include "home_worker.c"
#include "tree_attr.c"
#include "tree_dir.c"
#include "tree_file.c"
#include "tree_page.c"
#include "tree_super.c"
