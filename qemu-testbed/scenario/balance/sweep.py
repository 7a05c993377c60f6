"""Keeps checking and rewriting every page of so many MiB, until the file "go" exists."""

import mmap
import os
import struct
import sys

PAGE = 4096
WORD = struct.Struct("Q")


def main() -> None:
    size = int(sys.argv[1]) << 20
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE)
    sweep = 0
    while sweep < 2 or not os.path.exists("go"):
        for offset in range(0, size, PAGE):
            expected = offset + sweep if sweep else 0
            if WORD.unpack_from(memory, offset)[0] != expected:
                sys.exit(f"failed: wrong data at offset {offset} in sweep {sweep}")
            WORD.pack_into(memory, offset, offset + sweep + 1)
        if sweep == 0:
            print("ready", flush=True)
        sweep += 1


main()
