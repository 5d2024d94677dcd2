"""Converts the values of records, configurations and items to the data of znodes, and back. No I/O.

The writer and the reader of a value are often different releases of an application, or one of them is a person. A JSON
library hides their disagreements: it drops an unknown key, fills a missing key with a default, and reads 5.7 as 5. An
old worker then charges 500 JPY as 500 EUR, and the typo `is_sendig` turns the sending back on.

The plain designs fail:

- Refusing every unknown key stops the old release as soon as a new field is stored, even at its default.
- Ignoring every unknown key loses values in silence, as above.
- Comparing the keys with the class's fields refuses valid data, because hooks and validators read other keys too.

So a writer reads its value again before it stores it, and says which fields have only their defaults: see
`coord_protocol.default_flags`. A reader finds out which keys its class ignores, by decoding changed copies of the data.
It refuses an item whose ignored key is not at its default, and reports a configuration whose ignored key resembles an
absent field.

    factory        chooses the codec for a recipe's type
    base           the interface `Codec`
    bytes_codec    stores `bytes` unchanged
    json_codec     stores all other types as JSON; begin here
    converter      the hooks for cattrs, which refuse data instead of changing it
    round_trip     compares a value with its decoded copy
    ignored_keys   finds the keys that a class ignores
    near_misses    finds the misspelled keys of a configuration, and the fields that they would reset
    spelling       decides which names resemble each other
    causes         describes errors, for the log without the data
    fields         the fields and defaults of dataclasses, attrs classes and pydantic models

cattrs loads slowly, so `factory` imports `json_codec` only for a type that needs it.
"""
