"""Tests of four-letter words from the client's side. `tests/server/monitoring/test_words.py` tests the answers."""

import socket

import pytest

from coord.admin.four_letter_words import ask, monitor
from coord_client.sync import connect
from coord_protocol.address import Address


def test_server_answers_words(coord_address: str) -> None:
    assert ask(coord_address, "ruok") == "imok"
    with connect(coord_address):  # a server that has just started has no leader, and no values
        assert monitor(coord_address)["zk_server_state"] == "standalone"


def test_answer_is_empty_if_the_server_hangs() -> None:
    """As when its process is stopped: the kernel still accepts connections."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert ask(str(Address(*silent.getsockname())), "ruok", timeout=0.05) == ""


def test_refused_connection_raises() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with pytest.raises(ConnectionRefusedError):
            monitor(str(Address(*closed.getsockname())))


def test_invalid_address_is_refused() -> None:
    with pytest.raises(ValueError, match="expected HOST:PORT"):
        ask("localhost", "ruok")
