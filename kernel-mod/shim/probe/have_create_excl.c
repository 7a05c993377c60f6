// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Whether a file system is told that a file is to be made exclusively. */
#include <linux/fs.h>

int size = sizeof(((struct inode_operations *)0)->create(NULL, NULL, NULL, 0, true));
