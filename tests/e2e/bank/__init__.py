"""The processes of a bank in three releases, for `tests/e2e/test_bank_releases.py`."""
