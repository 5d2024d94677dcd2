"""An item that an update puts into a queue, and that may contain records with unknown fields. No I/O."""

import json
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any

from coord_client._codec.fields import find_objects
from coord_client.recipes.queue._producer import Encoded, Producer
from coord_client.recipes.replicated._record_type import RecordType
from coord_client.recipes.replicated._unknown_fields import DecodedRecord, format_json
from coord_protocol.errors import InvalidRecord


class PendingItem:
    """One call of `Draft.put`. `may_hold_record`: whether the function has read a record with unknown fields."""

    def __init__(
        self, producer: Producer[Any], value: object, priority: int, delay: float, *, may_hold_record: bool
    ) -> None:
        self._producer = producer
        self._build_operations = partial(producer.build_operations, priority=priority, delay=delay)
        encoded = producer.encode_all([value])
        [self._data] = encoded
        self.operations = self._build_operations(encoded)

        # The function may change the value after the call, so its parts are noted now.
        is_traced = may_hold_record and not isinstance(value, bytes | bytearray | memoryview)
        self._plain = json.loads(self._data) if is_traced else None
        self._parts = list(find_objects(value, self._plain))
        """The objects and collections in the value, each with its part of `_plain`."""

    def refuse_copies(self, records: Iterable[DecodedRecord], sources: Mapping[int, DecodedRecord]) -> None:
        """Raise `InvalidRecord` if the item may hold a copy or a part of one of `records` without its unknown fields.

        `sources` maps the `id` of each object that the draft has as a record to the record that it comes from.
        """
        part_ids = {id(part) for part, _ in self._parts}
        whole_keys = {sources[part_id].key for part_id in part_ids if part_id in sources}
        new_classes = {type(part) for part, _ in self._parts if id(part) not in sources}
        for record in records:
            unknown = record.unknown
            assert unknown is not None, "only unknown fields can be lost"
            if unknown.top_level and type(record.value) in new_classes:
                raise unknown.build_error(record.key, min(unknown.top_level))
            if record.key not in whole_keys and any(id(part) in part_ids for part in record.nested_objects):
                raise unknown.build_error(record.key, min(unknown.nested.values()))

    def add_unknown_fields(self, record_type: RecordType[Any], sources: Mapping[int, DecodedRecord]) -> None:
        """Give the item's records their unknown fields. Raises `InvalidRecord`. See `refuse_copies` for `sources`."""
        added_names: set[str] = set()
        for part, plain in self._parts:
            source = sources.get(id(part))
            if source is None or source.unknown is None:
                continue
            data = format_json(plain)
            try:
                value = record_type.decode(source.key, data)
            except InvalidRecord:  # the queue has another converter
                raise source.unknown.build_error(source.key, source.unknown.first_location) from None

            merged = json.loads(source.unknown.merge_into(source.key, data, partial(record_type.decodes_to, value)))
            if isinstance(plain, dict):
                plain.update(merged)
            else:
                plain[:] = merged
            added_names |= source.unknown.names

        if added_names:
            # The added fields are optional. They may have been removed from the class, so that no worker knows them.
            data = format_json(self._plain)
            codec = self._producer.codec
            flagged = codec.add_default_flags(codec.decode(self._producer.directory, data), data, added_names)
            self.operations = self._build_operations(Encoded([flagged]))
