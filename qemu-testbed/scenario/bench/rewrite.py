"""Hashes 64 MiB block by block, and overwrites the first MIB of them with the results.

Usage: rewrite.py MIB silent|printing STEPS
"""

import hashlib
import sys

BLOCK = 256 << 10
memory = bytearray(b"\1") * (64 << 20)
result = b""
for step in range(int(sys.argv[3])):
    source, target = step * BLOCK % len(memory), step * BLOCK % (int(sys.argv[1]) << 20)
    result = hashlib.shake_128(result[:16] + memory[source : source + BLOCK]).digest(BLOCK)
    memory[target : target + BLOCK] = result
    if sys.argv[2] == "printing":
        print(step, flush=True)
print(result[:16].hex())
