# Builds memtest and swaptest. They are linked statically, so that they run in any guest.
#   make -C kernel-mod/tests/memory [OUT=DIR]
# OUT    where the programs go (default: the crate's target directory)
OUT ?= ../../../target/memtest
CFLAGS := -std=gnu17 -D_GNU_SOURCE -O2 -pthread -Wall -Wextra -Wmissing-prototypes -Werror

SOURCES := memtest.c harness.c access.c use.c loss.c pagemap.c huge.c load.c shortage.c nodes.c
SWAP := swaptest.c swap_far.c swap_use.c swap_tasks.c swap_fail.c harness.c

all: $(OUT)/memtest $(OUT)/swaptest

$(OUT)/swaptest: $(SWAP) swaptest.h memtest.h Makefile
	mkdir -p $(OUT)
	$(CC) $(CFLAGS) -static -o $@ $(SWAP)

$(OUT)/memtest: $(SOURCES) memtest.h Makefile
	mkdir -p $(OUT)
	$(CC) $(CFLAGS) -static -o $@ $(SOURCES)

.PHONY: all clean
clean:
	rm -f $(OUT)/memtest $(OUT)/swaptest
