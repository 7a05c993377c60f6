// SPDX-License-Identifier: BSD-2-Clause OR GPL-2.0
/* Page compression with the kernel's LZ4 library. */
#include <linux/kconfig.h>
#include <linux/lz4.h>
#include <linux/mm.h>

#include "kpi.h"

static_assert(KPI_LZ4_WORKSPACE_LEN >= LZ4_MEM_COMPRESS);

/* A node must be able to read back its own pages, so compression needs both libraries. */
#if IS_REACHABLE(CONFIG_LZ4_COMPRESS) && IS_REACHABLE(CONFIG_LZ4_DECOMPRESS)
size_t kpi_page_compress(const u8 *page, u8 *out, size_t len, void *workspace)
{
	int compressed = LZ4_compress_default(page, out, PAGE_SIZE, len, workspace);

	return compressed > 0 ? compressed : 0;
}

bool kpi_page_decompress(const u8 *compressed, size_t len, u8 *page)
{
	return LZ4_decompress_safe(compressed, page, len, PAGE_SIZE) == PAGE_SIZE;
}
#else
size_t kpi_page_compress(const u8 *page, u8 *out, size_t len, void *workspace)
{
	return 0;
}

bool kpi_page_decompress(const u8 *compressed, size_t len, u8 *page)
{
	return false;
}
#endif
