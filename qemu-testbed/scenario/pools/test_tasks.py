"""The tasks as a test suite, for pytest-xdist."""
from typing import Any

import tasks


def pytest_generate_tests(metafunc: Any) -> None:
    metafunc.parametrize("number", range(tasks.TASKS))


def test_square(number: int) -> None:
    assert tasks.square(number) == number**2
