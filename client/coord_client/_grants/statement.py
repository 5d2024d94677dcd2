"""The `with` statement of one or several grants: it opens their blocks, and swallows the cancellations of these."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from coord_client._grants.backend import Backend
from coord_client._grants.block import OVERDUE_AFTER, Block
from coord_client._grants.context import enter_blocks, leave_blocks, open_block
from coord_client._grants.grant import GrantState
from coord_client._grants.messages import ScopeEnded, is_reported_by, report_interruption, report_overdue
from coord_client._runtime.causes import raise_unchanged


class GrantStatement:
    """The end of a grant cancels the code in this statement, and refuses its writes.

    The exit swallows that cancellation, or `ScopeEnded`. It also swallows an exception group that only reports the end
    of a grant. A task group raises such a group if its tasks try to write before the cancellation has reached them.

    This is a plain class, because each level of `asynccontextmanager` or `AsyncExitStack` costs as much as its code.
    """

    __slots__ = ("_backend", "_grants", "_opened")

    def __init__(self, backend: Backend, grants: Sequence[GrantState]) -> None:
        self._backend = backend
        self._grants = grants
        self._opened: list[tuple[GrantState, Block]] = []

    async def __aenter__(self) -> None:
        """Raises `LockLost` if a grant has already ended, as it may have after a pause of this process."""
        for grant in self._grants:
            grant.check()
        try:
            enter_blocks(self._grants, self)
            for grant in self._grants:
                block = open_block(self._backend, grant)
                grant.work.leftovers = block.leftovers
                grant.add_block(block)
                self._opened.append((grant, block))
        except BaseException as error:
            await self.__aexit__(type(error), error, error.__traceback__)
            raise

    async def __aexit__(self, kind: object, error: BaseException | None, trace: object) -> bool:
        outcome = error
        try:
            while self._opened:
                grant, block = self._opened.pop()
                try:
                    if outcome is not None:
                        if outcome is grant.work.earlier_error:  # raised again, so it is the work's own error
                            grant.work.earlier_error = None
                        report_interruption(outcome, [grant])
                    if grant.life.is_cancelled_by_stop:  # the cleanup of the block's tasks needs a valid grant too
                        await block.wait_for_cleanup()
                except BaseException as replacement:
                    outcome = replacement
                try:
                    if _close_block(grant, block, outcome):
                        outcome = None
                except BaseException as replacement:
                    outcome = replacement
                if outcome is not None and _only_reports_end(grant, outcome):
                    outcome = None

            leave_blocks(self._grants, self)
            if outcome is not None and outcome is not error:
                raise_unchanged(outcome)
            return outcome is not error
        finally:
            del outcome  # its traceback refers to this frame


def _close_block(grant: GrantState, block: Block, error: BaseException | None) -> bool:
    grant.open_blocks.remove(block)
    try:
        return block.close(error)
    finally:
        if grant.now() > grant.deadline + OVERDUE_AFTER:  # no timer runs while the event loop is blocked
            report_overdue(grant)


def _only_reports_end(grant: GrantState, error: BaseException) -> bool:
    if isinstance(error, BaseExceptionGroup):
        _, others = error.split(lambda part: is_reported_by(grant, part))
        return others is None
    return isinstance(error, ScopeEnded) and error.grant is grant


@contextmanager
def cancelling(grant: GrantState, block: Block) -> Iterator[None]:
    """Let `grant` cancel a block that has just been opened, and swallow that cancellation. This refuses no write."""
    grant.add_block(block)
    try:
        yield
    except BaseException as error:
        if not _close_block(grant, block, error):
            raise
    else:
        _close_block(grant, block, None)
