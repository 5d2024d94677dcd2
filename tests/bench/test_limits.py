"""The bare servers, whose figures are the limits of the machine, do the work that they stand for."""

import socket

import pytest

from coord.cli.bench.scenario import Scenario
from coord_protocol.frames import REQUEST_HEADER, frame
from coord_protocol.requests import OpCode, SetDataRequest, SetDataResponse
from tests.bench.ensembles import SIZE, Ensemble
from tests.bench.limits import Bare, measure


@pytest.mark.slow
def test_bare_servers_answer_all_writes_and_store_them_on_a_majority() -> None:
    with Ensemble(Bare(has_tree=False)) as ensemble:
        ensemble.start()
        ensemble.await_all()

        measure(ensemble, Scenario("set", 6, 1), duration=0.05)

        logs = [(ensemble.layout.of(number) / "log").read_bytes() for number in range(SIZE)]
        assert sum(b"/coord-bench-" in log for log in logs) >= 2


@pytest.mark.slow
def test_bare_servers_with_the_tree_apply_the_writes_of_each_other() -> None:
    request = frame(REQUEST_HEADER.pack(1, OpCode.SET_DATA) + SetDataRequest("/", b"x", -1).encode())
    versions = []
    with Ensemble(Bare(has_tree=True)) as ensemble:
        ensemble.start()
        ensemble.await_all()

        for address in ensemble.addresses:
            with socket.create_connection(address, timeout=30) as client:
                for data in (b"handshake", request):
                    client.sendall(data)
                    reply = client.recv(1024)
                versions.append(SetDataResponse.decode(reply, 20).stat.version)

    assert versions == [1, 2, 3]
