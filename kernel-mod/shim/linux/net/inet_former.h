/* SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0 */
/* The end of what inet_former.c keeps for a job, and for the module. */
#ifndef HOLON_INET_FORMER_H
#define HOLON_INET_FORMER_H

struct pid_namespace;

void holon_former_forget(const struct pid_namespace *job);
void holon_former_exit(void);

#endif
