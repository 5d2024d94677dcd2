"""Runs the function of an update on private copies of the records, and records what it reads and writes. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterator, MutableMapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, Protocol, TypeVar

from coord_client._operations.base_client import BaseClient
from coord_client._operations.transaction import Extension, Op
from coord_client._runtime.callbacks import CallbackArgument, call_application
from coord_client.recipes.queue._producer import DEFAULT_PRIORITY, Producer
from coord_client.recipes.replicated._moment import HIDDEN, Moment, Stored
from coord_client.recipes.replicated._record_type import RecordType
from coord_client.recipes.replicated._unknown_fields import UnknownFields
from coord_protocol.arguments import require_type, wrong_type
from coord_protocol.errors import InvalidRecord, NoAuth
from coord_protocol.paths import join

V = TypeVar("V")
J = TypeVar("J")

Writes = dict[str, bytes | None]
"""The new data of records by their keys; None for a deletion."""


class View:
    """The records of a moment, together with writes that are not committed yet."""

    def __init__(self, moment: Moment) -> None:
        self.moment = moment
        self.writes: Writes = {}
        self._toggled: frozenset[str] = frozenset()
        """Keys that the writes have added or deleted."""

    @property
    def listing(self) -> object:
        """A value that is equal only for views with the same keys. Zxids may repeat in the moment of another load."""
        return self.moment, self.moment.pzxid, self._toggled

    def get(self, key: str) -> Stored | None:
        if key not in self.writes:
            return self.moment.records.get(key)
        return None if (data := self.writes[key]) is None else Stored(data, 0)

    def list_keys(self) -> list[str]:
        records = self.moment.records
        return [key for key in records if key not in self._toggled] + sorted(self._toggled.difference(records))

    def count(self) -> int:
        records = self.moment.records
        return len(records) + sum(-1 if key in records else 1 for key in self._toggled)

    def write(self, writes: Writes) -> None:
        if toggled := {key for key, data in writes.items() if (data is None) != (self.get(key) is None)}:
            self._toggled ^= toggled
        self.writes |= writes


@dataclass(slots=True)
class Attempt:
    """One run of an update's function."""

    reads: dict[str, bytes | None] = field(default_factory=dict)
    """The data that the function has seen; None for an absent key. It includes all keys of `writes`."""

    listing: object = None
    """`View.listing` if the function has counted or iterated over the keys; otherwise None."""

    owners: dict[str, int | None] = field(default_factory=dict)
    """`Moment.owners` for the registered keys that the function has written."""

    writes: Writes = field(default_factory=dict)

    jobs: list[Op | Extension] = field(default_factory=list)
    """The operations that put items into queues."""

    result: Any = None
    error: Exception | None = None

    def holds_in(self, view: View) -> bool:
        """Return whether the function would see the same records in `view`, so that it need not run again."""
        if self.listing is not None and self.listing != view.listing:
            return False
        if self.owners and any(view.moment.owners.get(key) != owner for key, owner in self.owners.items()):
            return False
        return all((stored.data if (stored := view.get(key)) else None) == data for key, data in self.reads.items())


class _Decoded(NamedTuple):
    """A record that a draft has decoded."""

    value: object

    known: bytes
    """The data that `value` had when it was decoded, without unknown fields."""

    unknown: UnknownFields | None


class AnyQueue(Protocol[J]):
    """A `Queue` of the async API, or of the API for threads."""

    @property
    def producer(self) -> Producer[J]: ...


class Draft(CallbackArgument, MutableMapping[str, V]):
    """The records as the function of an update sees them. The function may change the mapping, and the objects in it.

    A draft is valid only while its function runs. Reading a value may raise `InvalidRecord`, and each use of a key may
    raise `NoAuth`. The keys have no defined order.
    """

    def __init__(self, client: BaseClient, record_type: RecordType[V], view: View, attempt: Attempt) -> None:
        self._client = client
        self._type = record_type
        self._view: View | None = view
        """None after the function has ended."""
        self._attempt = attempt
        self._values: dict[str, V] = {}
        """The objects that the function has got or assigned."""
        self._assigned: set[str] = set()
        self._deleted: set[str] = set()
        self._decoded: dict[str, _Decoded] = {}
        """The stored records that the function has got. `_writes` adds the records that the function has replaced."""
        self._dropped: set[str] = set()
        """The keys of `drop_unknown_fields`."""

    def put(self, queue: AnyQueue[J], value: J, priority: int = DEFAULT_PRIORITY, *, delay: float = 0.0) -> None:
        """Add an item with `value` to `queue`, in the transaction of this update.

        The queue must belong to the same client. `Queue.put` explains `priority` and `delay`.
        """
        self._current_view()
        if not isinstance(producer := getattr(queue, "producer", None), Producer):
            raise wrong_type("queue", queue, "a Queue")
        if producer.client is not self._client:
            raise ValueError(f"{producer.directory}: this queue belongs to another client than its update")
        if producer.directory.startswith(join(self._type.path, "")):
            raise ValueError(f"{producer.directory}: keep queues outside of the records' path")
        self._attempt.jobs += producer.operations([value], priority, delay)

    def drop_unknown_fields(self, key: str) -> None:
        """Let this update write or delete the record of `key` without the fields that this release does not know.

        Raises `KeyError` unless the record exists, or this update has deleted it.
        """
        if key in self or key not in self._deleted:
            self[key] = self[key]
        self._dropped.add(key)

    def __contains__(self, key: object) -> bool:
        return (self._read(key) is not None or key in self._values) and key not in self._deleted

    def __getitem__(self, key: str) -> V:
        if key not in self:
            raise KeyError(key)
        if key not in self._values:
            self._values[key] = self._decode(key)
        return self._values[key]

    def __setitem__(self, key: str, value: V) -> None:
        self._read(key)
        self._values[key] = value
        self._assigned.add(key)
        self._deleted.discard(key)

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self._values.pop(key, None)
        self._deleted.add(key)

    def __iter__(self) -> Iterator[str]:
        keys = [key for key in self._list().list_keys() if key not in self._deleted]
        return iter(keys + [key for key in self._values if self._attempt.reads[key] is None])

    def __len__(self) -> int:
        reads = self._attempt.reads
        added = sum(reads[key] is None for key in self._values)
        return self._list().count() + added - sum(reads[key] is not None for key in self._deleted)

    def clear(self) -> None:
        """Delete all records."""
        for key in self:
            del self[key]

    def __repr__(self) -> str:
        return f"<draft of {self._type.path}>"

    def _current_view(self) -> View:
        if self._view is None:
            raise RuntimeError(f"{self._type.path}: a draft is valid only while the update's function runs")
        return self._view

    def _list(self) -> View:
        view = self._current_view()
        self._attempt.listing = view.listing
        return view

    def _read(self, key: Any) -> Stored | None:
        require_type("key", key, str)
        stored = self._current_view().get(key)
        self._attempt.reads[key] = None if stored is None else stored.data
        if stored is HIDDEN:
            raise NoAuth(self._type.path_of(key))
        return stored

    def _decode(self, key: str) -> V:
        data = self._attempt.reads[key]
        assert data is not None, "only an existing record is decoded"
        value = self._type.decode(key, data)
        path = self._type.path_of(key)
        known = self._type.codec.encode_unchecked(path, value)
        unknown = None if known == data else UnknownFields(path, data, known)
        self._decoded[key] = _Decoded(value, known, unknown or None)
        return value

    def _is_stored(self, key: str, data: bytes) -> bool:
        """Return whether a record that the function has only got needs no write. `data` is its JSON now.

        The znode may lack a field. Then a default that differs in each read must be written.
        """
        stored = self._attempt.reads[key]
        assert stored is not None, "a decoded record exists"
        if data != self._decoded[key].known:
            return False
        return data == stored or self._type.decode(key, stored) == self._values[key]

    def _writes(self) -> Writes:
        """Return the records that the function has changed. Raises `InvalidRecord`."""
        reads, got = self._attempt.reads, self._decoded.copy()
        writes: Writes = dict.fromkeys(sorted(self._deleted))
        for key, value in self._values.items():
            data = self._type.encode(key, value)
            if key in self._assigned or not self._is_stored(key, data):
                writes[key] = data
            if key not in got and reads[key] is not None:
                with suppress(InvalidRecord):  # overwriting repairs an invalid record
                    self._decode(key)
        if any(decoded.unknown for decoded in self._decoded.values()):
            self._keep_unknown_fields(writes, got)
        return {key: data for key, data in writes.items() if data != reads[key]}

    def _keep_unknown_fields(self, writes: Writes, got: dict[str, _Decoded]) -> None:
        """Add the unknown fields of the records to `writes`. Raises `InvalidRecord` if a field may be lost.

        `got`: the stored records that the function has got.
        """
        by_id = {id(decoded.value): decoded for decoded in got.values()}
        kept: set[UnknownFields] = set()
        for key, value in self._values.items():
            # A decoded object has its own fields under any key. Another object gets the fields of its key.
            source = by_id.get(id(value)) or self._decoded.get(key)
            if source is not None and source.unknown and type(source.value) is type(value):
                kept.add(source.unknown)
                if (data := writes.get(key)) is not None and key not in self._dropped:
                    writes[key] = source.unknown.added_to(key, data, partial(self._type.is_decoded_to, value))
        reads = self._attempt.reads
        written = {key for key, data in writes.items() if data not in (None, reads[key])}
        has_created = any(reads[key] is None for key in written)
        for key, (_, _, unknown) in got.items():
            if unknown and unknown not in kept and key not in self._dropped:
                # The function may have copied the record to a new key, or moved a nested object into another record.
                if unknown.nested and any(other != key for other in written):
                    raise unknown.refusal(key, min(unknown.nested.values()))
                if unknown.own and has_created:
                    raise unknown.refusal(key, min(unknown.own))


def run(function: Callable[[Draft[V]], Any], client: BaseClient, record_type: RecordType[V], view: View) -> Attempt:
    """Call the function of an update with a new draft. An attempt with an error has no writes and no jobs."""
    attempt = Attempt()
    draft = Draft(client, record_type, view, attempt)
    try:
        attempt.result = call_application(function, draft)
        attempt.writes = call_application(Draft._writes, draft)
    except Exception as error:  # the caller of the update gets it
        attempt.error, attempt.jobs = error, []
    draft._view = None
    return attempt
