"""Tests for the benchmark of `pytest -n auto`. Each computes, and then uses many small files."""

import shutil
from pathlib import Path

import pytest  # type: ignore[import-not-found]

FILES = 150
STEPS = 300_000


@pytest.mark.parametrize("seed", range(18))
def test_files(tmp_path: Path, seed: int) -> None:
    total = sum(step * seed % 7 for step in range(STEPS))
    for number in range(FILES):
        draft = tmp_path / "draft"
        draft.write_text(str(total + number))
        draft.rename(tmp_path / str(number))
    found = sorted(int(file.read_text()) for file in tmp_path.iterdir())
    assert found == list(range(total, total + FILES))
    shutil.rmtree(tmp_path)
