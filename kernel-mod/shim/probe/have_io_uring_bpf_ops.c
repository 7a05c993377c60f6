// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* A BPF program can drive an io_uring instance. */
#include <linux/io_uring_types.h>
int probe(struct io_ring_ctx *ctx);
int probe(struct io_ring_ctx *ctx) { return !!ctx->bpf_ops; }
