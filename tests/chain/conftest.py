"""Tests with the mark `also_at_readers` run a second time, as in `tests/replica`."""

from tests.replica.conftest import process, pytest_generate_tests

__all__ = ["process", "pytest_generate_tests"]
