"""train.py WORKERS BATCHES: trains on one batch for each line, with new workers for each epoch.

Each worker puts its batches into unlinked files in /dev/shm, and sends their descriptors over a
Unix socket. All numbers are small integers, so every CPU gets the same result.
"""
# mypy: disable-error-code="import-not-found"

import sys
import warnings

import torch
from torch.utils.data import DataLoader

WORKERS, BATCHES = map(int, sys.argv[1:])
BATCH, INPUTS, OUTPUTS = 8, 4096, 16


class Samples:
    def __len__(self) -> int:
        return BATCH * BATCHES

    def __getitem__(self, index: int) -> "tuple[torch.Tensor, torch.Tensor]":
        state = index
        for _ in range(30_000):
            state = (state * 1021 + 7) % 1_000_003
        inputs = (torch.arange(INPUTS) * state % 1009 % 4).float()
        return inputs, inputs[:OUTPUTS] * 100


# This warning depends on the machine.
warnings.filterwarnings("ignore", "This DataLoader will create")
model = torch.nn.Linear(INPUTS, OUTPUTS)
for parameter in model.parameters():
    torch.nn.init.zeros_(parameter)
loader = DataLoader(Samples(), batch_size=BATCH, num_workers=WORKERS)
batches = (batch for _ in range(sys.maxsize) for batch in loader)
for _, (inputs, targets) in zip(sys.stdin, batches, strict=False):
    model.zero_grad()
    loss = (model(inputs) - targets).abs().sum()
    loss.backward()
    with torch.no_grad():
        for parameter in model.parameters():
            parameter.sub_(parameter.grad.sign()).clamp_(-4, 4)
    print(int(loss.detach()), int(inputs.sum()), flush=True)
