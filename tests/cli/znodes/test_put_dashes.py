"""`coord put` refuses a word that begins with a dash, and repeats it only if it looks like an option."""

import pytest

from tests.cli.commands import Shell

VALUES = [
    "-----BEGIN PRIVATE KEY-----\ns3cret\n-----END PRIVATE KEY-----",
    "---\npassword: s3cret",
    "-- s3cret",
    "--s3cret",
    "--s3cretK9xW2mQ==",
    "- s3cret",
    "-s3cret",
]


@pytest.mark.parametrize("value", VALUES)
def test_value_that_is_taken_for_an_option_is_not_printed(value: str) -> None:
    refused = Shell("127.0.0.1:1").ask("put", "/key", value)

    assert refused.code == 2
    assert "s3cret" not in refused.stderr + refused.text
    assert '-- "VALUE"' in refused.stderr


def test_unquoted_value_is_not_printed() -> None:
    refused = Shell("127.0.0.1:1").ask("put", "/key", "--", *VALUES[0].split())

    assert refused.code == 2
    assert "s3cret" not in refused.stderr + refused.text
    assert "in quotes" in refused.stderr


@pytest.mark.parametrize("word", ["--if_absent", "--IF-ABSENT", "--ifAbsent", "--ttl60", "--ttl 60", "--force", "-x"])
def test_mistyped_option_is_named(word: str) -> None:
    refused = Shell("127.0.0.1:1").ask("put", "/key", word)

    assert refused.code == 2
    assert f"No such option '{word}'" in refused.stderr
