"""A reader of a `World`'s member, with an instant link."""

from collections.abc import Callable, Iterable

import msgspec

from coord.assembly import MainProcessParts, build_reader
from coord.frontend.inputs import Replies
from coord.readers.link import MAX_LAG_BYTES, ReaderLink
from coord.readers.messages import ToMain, ToReader
from coord.replica.core import Surroundings
from coord.replica.inputs import Input
from coord_protocol.frames import FrameSplitter
from tests.sim.readers import fork_machine

_decode_to_reader = msgspec.msgpack.Decoder(ToReader).decode
_decode_to_main = msgspec.msgpack.Decoder(ToMain).decode


class InlineReader:
    def __init__(
        self,
        parts: MainProcessParts,
        published: Callable[[], int],
        surroundings: Surroundings,
        mounts: Iterable[str] = (),
    ) -> None:
        """For the arguments, see `build_reader`."""
        assert parts.feed is not None, "the server was built with readers"
        self.inputs: list[Input] = []
        self.stream: list[bytes] = []
        self.is_delayed = False
        """Whether the main process's stream does not arrive."""
        self.reasons: list[str] = []
        """Reason for which the main process has stopped the reader."""
        self.link = ReaderLink(self.stream.append, self.reasons.append)
        self.link.has_clients = True
        start = parts.feed.attach(self.link)
        machine = fork_machine(parts.replica.machine)
        self.core = build_reader(start, machine, parts.replica.now, surroundings, published, mounts=mounts)

    def is_due(self, now: float) -> bool:
        has_input = (self.inputs and not self.core.is_congested) or (self.stream and not self.is_delayed)
        return bool(has_input) or self.core.next_deadline() <= now

    def turn(self, now: float) -> Replies:
        if not self.is_delayed:
            self.core.inbox += map(_decode_to_reader, _take_frames(self.stream))
        inputs: list[Input] = []
        if not self.core.is_congested:
            inputs, self.inputs = self.inputs, []
        replies = self.core.turn(inputs, now)
        for frame in _take_frames(self.core.uplink.outbox):
            self.link.receive(_decode_to_main(frame))
        return replies


def _take_frames(chunks: list[bytes]) -> list[bytes]:
    frames = FrameSplitter(MAX_LAG_BYTES).feed(b"".join(chunks))
    chunks.clear()
    return frames
