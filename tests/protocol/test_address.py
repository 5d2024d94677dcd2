"""Tests of HOST:PORT: which texts are addresses, and what the error says about the others."""

import pytest

from coord_protocol.address import Address


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("db1.example:2181", "db1.example", 2181),
        ("db_1.example.:1", "db_1.example.", 1),
        ("bücher.example:1", "bücher.example", 1),
        ("127.0.0.1:65535", "127.0.0.1", 65535),
        ("[::1]:2181", "::1", 2181),
        ("::1:2181", "::1", 2181),
        ("[fe80::1%eth0]:2181", "fe80::1%eth0", 2181),
    ],
)
def test_address_is_parsed_and_formatted(text: str, host: str, port: int) -> None:
    address = Address.parse(text)

    assert address == (host, port)
    assert Address.parse(str(address)) == address


@pytest.mark.parametrize(
    "text",
    [
        *("", ":", ":2181", "host", "host:", "host:0", "host:65536", "host:99999", "host:123456", "host:-1", "host:+1"),
        *(
            "host :2181",
            " host:2181",
            "host: 2181",
            "host:2181\n",
            "host:2181:3",
            "host:port",
            "host:٢١٨١",
            "host:２１８１",
        ),
        *("::1", "[::1]", "[::1", "[::1]2181", "[::1]:", "[[::1]]:2181", "[host]:2181", "[]:2181", "1:2:3:2181"),
        *("a/b:2181", "a,b:2181", "a..b:2181", f"{'a' * 64}:2181"),
    ],
)
def test_error_names_the_text_and_the_form(text: str) -> None:
    with pytest.raises(ValueError, match="expected HOST:PORT") as refused:
        Address.parse(text)

    assert str(refused.value).startswith(f"{text!r}: expected HOST:PORT with a port from 1 to 65535, such as ")


def test_port_may_be_omitted_if_there_is_a_default() -> None:
    assert Address.parse("host", default_port=2181) == ("host", 2181)
    assert Address.parse("[::1]", default_port=2181) == ("::1", 2181)
    assert Address.parse("[::1]:5", default_port=2181) == ("::1", 5)


@pytest.mark.parametrize("text", ["::1", "::", "::1:5", "host:", ""])
def test_default_port_makes_no_address_ambiguous(text: str) -> None:
    """`::1:5` could be port 5 of ::1, or another host with the default port."""
    with pytest.raises(ValueError, match=r"such as .* or \[::1\]:2181"):
        Address.parse(text, default_port=2181)


def test_port_0_is_only_for_listening() -> None:
    assert Address.parse("127.0.0.1:0", min_port=0) == ("127.0.0.1", 0)
