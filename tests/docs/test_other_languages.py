"""The programs in Java, Go, a shell and Python in the guide to other languages share one lock."""

import os
import shlex
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from coord_client.sync import connect
from tests.docs.reader import examples_in
from tests.e2e.clusters import TEST_TIMEOUT
from tests.java import SHORT_LIVED
from tests.operating import operate
from tests.requirements import GO_PATH, JARS
from tests.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.e2e, pytest.mark.needs("go", "curator", "ecj")]

LIBRARIES = (
    "curator-recipes",
    "curator-framework",
    "curator-client",
    "zookeeper",
    "zookeeper-jute",
    "guava",
    "slf4j-api",
)
CLASSPATH = ":".join(str(JARS / f"{name}.jar") for name in LIBRARIES)


def test_each_program_waits_for_the_lock(coord_address: str, tmp_path: Path) -> None:
    page = examples_in("coord/docs/guides/other-languages.md")
    sources = {each.language: each.text.replace("127.0.0.1:2181", coord_address) for each in page}
    (tmp_path / "Report.java").write_text(sources["java"])
    (tmp_path / "report.go").write_text(sources["go"])
    go = {"GO111MODULE": "off", "GOPATH": str(GO_PATH), "GOCACHE": str(tmp_path / "cache"), "CGO_ENABLED": "0"}
    environment = os.environ | go | {"COORD_SERVERS": coord_address}
    for build in ["ecj", "-11", "-proc:none", "-nowarn", "-cp", CLASSPATH, "Report.java"], ["go", "build", "report.go"]:
        subprocess.run(build, cwd=tmp_path, env=environment, check=True)
    programs = [
        ["java", *SHORT_LIVED, "-cp", f".:{CLASSPATH}", "Report"],
        ["./report"],
        [sys.executable, "-m", *shlex.split(sources["sh"])],
        [sys.executable, "-c", sources["python"]],
    ]
    report = tmp_path / "printed"

    with connect(coord_address) as client, report.open("a") as output, ExitStack() as stack:
        with client.lock("/locks/report", layout="curator"):
            for program in programs:
                process = stack.enter_context(subprocess.Popen(program, cwd=tmp_path, env=environment, stdout=output))
                stack.callback(process.kill)
            wait_until(lambda: len(client.get_children("/locks/report")) == 1 + len(programs))
            assert report.read_text() == ""
        wait_until(lambda: report.read_text().count("writes the report") == len(programs), timeout=TEST_TIMEOUT)
        wait_until(
            lambda: (
                len(operate(client, lambda admin: admin.history.holders("/locks/report")).items) == 1 + len(programs)
            )
        )
