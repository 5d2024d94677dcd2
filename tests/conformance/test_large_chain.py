"""A large chain subtree survives a backup and a restore. `large_chain.py` runs the same with 1,000,000 znodes."""

from pathlib import Path

import pytest

from tests.conformance.large_chain import back_up_and_restore


@pytest.mark.e2e
@pytest.mark.slow
async def test_large_chain_subtree_survives_backup_and_restore(tmp_path: Path) -> None:
    await back_up_and_restore(tmp_path, 50_000)
