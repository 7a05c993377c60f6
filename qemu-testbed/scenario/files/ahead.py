"""Changes a file just ahead of a sequential reader, whose node has requested those pages already.

It runs away from home. The file `large` has 8 MiB of zeros. Once `halfway` exists, a process at
home replaces them with 0xff and removes `halfway`.
"""

import mmap
import os
import time

PAGE = mmap.PAGESIZE
HALF = 4 << 20
# Beyond the kernel's readahead, and within the window of holonfs.
AHEAD = HALF + 200 * PAGE

with open("large", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
    assert set(pages[:HALF:PAGE]) == {0}
    os.mkdir("halfway")
    while os.path.exists("halfway"):
        time.sleep(0.1)
    # The first pages are skipped, because reading them again would end the sequence.
    for start in (HALF + 120 * PAGE, 0):
        assert set(pages[start::PAGE]) == {255}, "a write at home was missed"

with open("large", "r+b") as first, mmap.mmap(first.fileno(), 0) as pages:
    os.posix_fadvise(first.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    assert set(pages[:HALF:PAGE]) == {255}
    with open("large", "r+b") as other, mmap.mmap(other.fileno(), 0) as alias:
        alias[AHEAD] = 7
        alias.flush()
        alias.madvise(mmap.MADV_DONTNEED)
        os.posix_fadvise(other.fileno(), AHEAD, PAGE, os.POSIX_FADV_DONTNEED)
        assert pages[HALF::PAGE].count(7) == 1, "a store that was written back was missed"
print("ok")
