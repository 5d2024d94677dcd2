"""Run the recipes for configuration files and service discovery through outages, bad data and failing steps."""

import re
import shlex
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from tempfile import NamedTemporaryFile

import pytest

from coord.testing.local.ports import free_ports
from tests.cli.commands import Shell
from tests.docs.reader import ROOT, run, shell_blocks, shell_environment
from tests.servers import coord_command, serving, wait_while_running

pytestmark = [pytest.mark.e2e, pytest.mark.ci, pytest.mark.needs("bash")]

GUIDE = "coord/docs/guides/command-line.md"


class Host:
    """A working directory in which recipes run, and the address of a server that a test can stop and restart."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.address = f"127.0.0.1:{free_ports(1)[0]}"
        self.environment = shell_environment() | {"COORD_SERVERS": self.address}
        self.environment["PATH"] = f"{directory}:{self.environment['PATH']}"

    def serving(self) -> AbstractContextManager[object]:
        return serving(coord_command(self.address, self.directory), self.address, self.directory)

    def coord(self, *arguments: str, stdin: bytes = b"") -> str:
        ended = Shell(self.address).ask(*arguments, stdin=stdin)
        assert ended.code == 0, ended.stderr
        return ended.text

    def install_script(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)
        (self.directory / name).chmod(0o755)

    @contextmanager
    def running(self, command: str) -> Iterator[Callable[[str], None]]:
        """Run a command. Yields a function that waits until it prints a text, after the previously awaited text."""
        with (
            NamedTemporaryFile(dir=self.directory) as file,
            subprocess.Popen(
                ["sh", "-c", f"exec {command}"], cwd=self.directory, env=self.environment, stdout=file, stderr=file
            ) as process,
        ):
            output = Path(file.name)
            position = 0

            def prints(text: str) -> None:
                nonlocal position
                wait_while_running(lambda: text in output.read_text()[position:], process, output)
                position = output.read_text().index(text, position) + len(text)

            try:
                yield prints
            finally:
                process.kill()

    def running_example(self, command: str) -> AbstractContextManager[Callable[[str], None]]:
        return self.running(f"python {shlex.quote(str(ROOT))}/examples/{command} --servers {self.address}")


@pytest.fixture
def host(tmp_path: Path) -> Host:
    return Host(tmp_path)


def find_in_guide(beginning: str) -> str:
    """Return the guide's first command with this beginning."""
    found = re.search(rf"{re.escape(beginning)}[^`\n]*", (ROOT / GUIDE).read_text())
    assert found is not None
    return found[0]


def test_example_in_help_of_watch_keeps_the_file_without_a_znode(host: Host) -> None:
    (command,) = re.findall(r"coord watch /config .*", host.coord("watch", "--help"))
    file = host.directory / "app.conf"
    file.write_text("from an earlier run")

    with host.serving(), host.running(command) as prints:
        prints("after INITIAL")
        assert file.read_text() == "from an earlier run"

        host.coord("put", "/config", "workers=8")
        host.coord("put", "/config/draft", "workers=0")
        host.coord("rm", "--recursive", "--yes", "/config")
        prints("after DELETED /config\n")
        assert file.read_text() == "workers=8"


def test_reload_script_installs_only_valid_data(host: Host) -> None:
    (script,) = [block for block in shell_blocks(GUIDE) if "app.conf" in block]
    host.install_script("reload.sh", script)
    host.install_script("systemctl", '#!/bin/sh\necho "reloading $(cat app.conf)"; ! grep -q fails app.conf')
    command = find_in_guide("coord watch /mode")
    file = host.directory / "app.conf"

    with ExitStack() as programs:
        with host.serving():
            host.coord("put", "/mode", "[1]")
            prints = programs.enter_context(host.running(command))
            prints("reloading [1]")
            host.coord("put", "/mode", "[")
            prints("ended with 1 after DATA_CHANGED")
            host.coord("rm", "/mode")
            prints("ended with 1 after DELETED")

        code, _ = run(["sh", "-c", command], host.environment, host.directory)
        assert code == 3
        assert file.read_text() == "[1]"
        assert list(host.directory.glob("app.conf*")) == [file]

        with host.serving(), host.running(command) as second_prints:
            second_prints("ended with 1 after INITIAL")
            host.coord("put", "/mode", '"fails"')
            prints("ended with 1 after CREATED")
            second_prints("ended with 1 after CREATED")
            host.coord("put", "/mode", "[2]")
            prints("reloading [2]")
            second_prints("reloading [2]")


@pytest.mark.parametrize("beginning", ["coord get /app.conf", "coord export /store", "coord export /store | coord"])
def test_failed_read_fails_the_recipe_and_keeps_the_files(host: Host, beginning: str) -> None:
    files = [host.directory / "app.conf", host.directory / "store.json"]
    for file in files:
        file.write_text("old")

    with host.serving():
        code, output = run(["sh", "-c", find_in_guide(beginning)], host.environment, host.directory)
        assert "staging" not in host.coord("ls", "/")

    assert code != 0
    assert "no such znode" in output
    assert [file.read_text() for file in files] == ["old", "old"]


def test_live_config_keeps_the_last_valid_value(host: Host) -> None:
    with host.running_example("live_config.py") as prints:
        prints("\nhello")
        with host.serving():
            host.coord("put", "--parents", "/config/beat", '{"greeting": "hi", "pause": 0.05}')
            prints("\nhi")
            for data in b"\xff", b"", b"null", b'{"pause": -1}', b'{"pause": 1e99}', rb'{"greeting": "\ud800"}':
                host.coord("put", "/config/beat", "-", stdin=data)
                prints(f"refused {data!r}")
                prints("\nhi")

        prints("may be old")
        prints("\nhi")
        with host.serving():
            host.coord("rm", "/config/beat")
            prints("\nhello")


def test_discovery_skips_unusable_records(host: Host) -> None:
    malformed = ["", "{", '{"address": "127.0.0.1", "port": 99999}', '{"address": "a..b", "port": 1}']
    with (
        host.serving(),
        host.running_example("service_discovery.py serve"),
        host.running_example("service_discovery.py call") as prints,
        socket.create_server(("127.0.0.1", 0)) as hanging,
    ):
        prints("hello from a")

        for number, data in enumerate(malformed):
            host.coord("put", f"/services/greeter/bad-{number}", data)
            prints(f"skipping bad-{number}")
        host.coord("put", "/services/greeter/hidden", "{}", "--acl", "world:anyone:w")
        host.coord("put", "/services/greeter/hangs", f'{{"address": "127.0.0.1", "port": {hanging.getsockname()[1]}}}')

        prints("7 servers")
        prints("hello from a")


def test_discovery_continues_through_an_outage_and_a_deletion(host: Host) -> None:
    with ExitStack() as programs:
        with host.serving():
            programs.enter_context(host.running_example("service_discovery.py serve"))
            prints = programs.enter_context(host.running_example("service_discovery.py call"))
            prints("hello from a")

        for _ in range(30):  # 6 s, which is longer than the greeter's session timeout
            prints("hello from a")

        with host.serving():
            host.coord("rm", "--force", "/services/greeter/a")
            host.coord("put", "/services/greeter/after-deletion", "")
            prints("skipping after-deletion")
            prints("hello from a")


def test_shell_discovery_follows_registrations_and_expiries(host: Host) -> None:
    register, script, watch = shell_blocks("coord/docs/guides/recipes.md")
    quick_register = register.replace("sleep 3", "sleep 0.2").replace("--ttl 15", "--ttl 5")
    host.install_script("register.sh", f"#!/bin/sh\n{quick_register}")
    host.install_script("upstreams.sh", script)
    host.install_script("curl", "#!/bin/sh\ntest ! -e unhealthy")
    host.install_script("nginx", '#!/bin/sh\necho "reloading [$(cat web.conf)]"')

    with host.serving(), host.running(watch.strip()) as prints, host.running("./register.sh"):
        prints("reloading [server 10.0.0.7:8080;]")

        host.coord("put", "/services/web/malformed", "10.0.0.9:80; }\nweb-3\t10.0.0.9:80")
        host.coord("put", "/services/web/web-2", "10.0.0.8:8080")
        prints("reloading [server 10.0.0.7:8080;\nserver 10.0.0.8:8080;]")

        (host.directory / "unhealthy").touch()
        prints("reloading [server 10.0.0.8:8080;]")
