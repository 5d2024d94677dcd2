"""Tests of simulated client connections: delivery, order, and notification of both ends."""

from random import Random

from coord.core.raft.types import MemberId
from coord.testing.sim.network.streams import Streams, Wire
from coord.testing.sim.timing.clock import Timeline

SERVER = MemberId(1)
CLIENT = 7


class Recorder:
    """Client and server end of a connection. It records all calls."""

    def __init__(self) -> None:
        self.heard = b""
        self.news: list[str] = []
        self.wire: Wire | None = None

    def on_open(self, wire: Wire) -> None:
        self.news.append("open")

    def on_data(self, wire: Wire, data: bytes) -> None:
        self.heard += data
        self.news.append("data")

    def on_closed(self, wire: Wire) -> None:
        self.news.append("closed")

    def opened(self, wire: Wire) -> None:
        self.wire = wire
        self.news.append("open")

    def received(self, wire: Wire, data: bytes) -> None:
        self.on_data(wire, data)

    def closed(self, wire: Wire) -> None:
        self.news.append("closed")


class Connection:
    """A listening server, and a client that has connected to it."""

    def __init__(self, split_probability: float = 0.0, is_listening: bool = True) -> None:
        self.timeline = Timeline()
        self.streams = Streams(self.timeline, Random(0), delay=0.01, split_probability=split_probability)
        self.server = Recorder()
        self.client = Recorder()
        if is_listening:
            self.streams.listen(SERVER, self.server)
        self.wire = self.streams.dial(CLIENT, "10.0.0.1", self.client, SERVER)
        self.wait()

    def wait(self, seconds: float = 1.0) -> None:
        self.timeline.run(until=self.timeline.now + seconds)


def test_bytes_arrive_in_order_and_split_anywhere() -> None:
    connection = Connection(split_probability=0.7)
    text = bytes(range(200))

    for start in range(0, 200, 50):
        connection.streams.send_up(connection.wire, text[start : start + 50])
    connection.streams.send_down(connection.wire, text)
    connection.wait()

    assert connection.server.heard == connection.client.heard == text
    assert connection.server.news.count("data") > 4
    assert connection.client.news.count("data") > 1


def test_connection_without_listener_is_closed() -> None:
    assert Connection(is_listening=False).client.news == ["closed"]


def test_cut_delays_bytes() -> None:
    """A server may therefore receive requests long after the client has closed the connection."""
    connection = Connection()
    connection.streams.cut(CLIENT, SERVER)
    connection.streams.send_up(connection.wire, b"late ")
    connection.streams.close_client_end(connection.wire)
    connection.wait(60.0)
    assert connection.server.news == ["open"]

    connection.streams.heal(CLIENT, SERVER)
    connection.wait()

    assert connection.server.heard == b"late "
    assert connection.server.news == ["open", "data", "closed"]


def test_connecting_through_a_cut_gets_no_answer() -> None:
    connection = Connection()
    connection.streams.cut(CLIENT, SERVER)
    second = Recorder()

    connection.streams.dial(CLIENT, "10.0.0.1", second, SERVER)
    connection.wait(60.0)

    assert second.news == []


def test_end_of_stream_arrives_after_all_data() -> None:
    connection = Connection(split_probability=0.5)

    connection.streams.send_down(connection.wire, b"last words")
    connection.streams.close_server_end(connection.wire)
    connection.wait()

    assert connection.client.heard == b"last words"
    assert connection.client.news[-1] == "closed"


def test_break_can_be_reported_to_one_end_only() -> None:
    connection = Connection()

    connection.streams.break_connections(CLIENT, tells_client=True, tells_server=False)
    connection.wait()
    assert connection.client.news == ["open", "closed"]
    assert connection.server.news == ["open"]

    connection.streams.heal_all()
    assert connection.server.news == ["open", "closed"]


def test_client_learns_of_silent_break_when_it_sends() -> None:
    connection = Connection()
    connection.streams.break_connections(CLIENT, tells_client=False, tells_server=False)
    connection.wait()
    assert connection.client.news == ["open"]

    connection.streams.send_up(connection.wire, b"hello?")
    connection.wait()

    assert connection.client.news == ["open", "closed"]
    assert connection.server.heard == b""


def test_stopped_server_breaks_its_connections() -> None:
    connection = Connection()
    connection.streams.send_down(connection.wire, b"never read")

    connection.streams.hang_up(SERVER)
    connection.wait()

    assert connection.client.heard == b""
    assert connection.client.news[-1] == "closed"
