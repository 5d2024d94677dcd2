"""The image under Docker, with the commands of the guides."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.backup.zookeeper_import.writing import SnapshotFile, create, entry, log_file
from tests.packaging.containers.host import Host, find_warnings, guide_blocks, open_host

pytestmark = [pytest.mark.needs("containers"), pytest.mark.e2e, pytest.mark.timeout(600)]


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    with open_host("docker.sh", tmp_path) as host:
        yield host


def wait_until_healthy(host: Host, container: str) -> None:
    host.until(f"docker ps --quiet --filter name={container} --filter health=healthy | grep .")


def test_single_server_handles_signals_and_keeps_its_data_on_the_volume(host: Host) -> None:
    start = guide_blocks("Container image")[0]
    host.run(start)
    wait_until_healthy(host, "coord")
    host.run("coord put /kept yes; docker exec coord coord status")

    host.run("docker kill --signal HUP coord")
    host.until("docker logs coord 2>&1 | grep SIGHUP")
    host.run("docker stop coord")

    assert host.run("docker wait coord") == "0"
    (warning,) = find_warnings(host.run("docker logs coord"))
    assert "tls.required" in warning
    host.run(f"docker rm coord; {start}")
    assert host.run("coord get /kept --timeout 60") == "yes"


def test_members_from_init_log_no_warning_and_come_back_after_a_crash(host: Host) -> None:
    _, init, start, status = guide_blocks("Container image")
    members = ["member-1", "member-2", "member-3"]
    host.run(re.sub(r"zk\d\.example\.com", "10.0.0.1", init))
    # The folders belong to an ordinary user other than the image's user.
    host.run("cp -r coord-cluster/member-? .; chown -R 1234 member-?")
    for member in members:
        host.run(start.replace("member-1", member).replace("$(id -u)", "1234"))

    for member in members:
        wait_until_healthy(host, member)
        assert find_warnings(host.run(f"docker logs {member}")) == []
    host.run(status)

    host.run("kill -KILL $(docker inspect --format '{{.State.Pid}}' member-1)")
    host.until("docker inspect --format '{{.RestartCount}}' member-1 | grep -x 1")
    host.until(status)


def test_volume_of_zookeeper_is_served_only_after_the_printed_import(host: Host) -> None:
    files = host.directory / "volume/version-2"
    files.mkdir(parents=True)
    (files / "snapshot.0").write_bytes(SnapshotFile().znode("/").finished())
    (files / "log.1").write_bytes(log_file(entry(1, 1, create("/old", b"kept", 1))))
    host.run("chown -R 1000 volume")
    docker_run = 'docker run -p 2181:2181 -v "$PWD/volume:/data"'

    refusal = host.run(f"! {docker_run} coord")
    printed_command = refusal.split("`")[1]
    host.run(f"{docker_run} {printed_command}")
    host.run(f"{docker_run} -d coord")

    assert host.run("coord get /old --timeout 60") == "kept"


@pytest.mark.parametrize("command", ["coord cron", "--entrypoint coord coord cron"], ids=["below tini", "process 1"])
def test_crontab_is_reloaded_reaps_orphans_and_stops_gracefully(host: Host, command: str) -> None:
    crontab = host.directory / "crontab"
    crontab.write_text("# coord: /orphan --seconds *\n* * * * * setsid -f sleep 1\n")
    crontab.chmod(0o644)
    host.run("docker run -d --name server -p 2181:2181 coord")
    options = '--network container:server --no-healthcheck -v "$PWD/crontab:/etc/crontab.coord:ro"'
    host.run(f"docker run -d --name cron {options} {command} /etc/crontab.coord")
    host.until("test $(docker logs cron 2>&1 | grep -c succeeded) -ge 3")

    crontab.write_text("# coord: /long --seconds *\n* * * * * sleep 5; echo finished\n")
    host.run("docker kill --signal HUP cron")
    host.until("docker logs cron 2>&1 | grep '/long: .* started'")
    host.until("states=$(docker exec cron sh -c 'grep -h ^State /proc/[0-9]*/status'); ! grep zombie <<< $states")
    host.run("docker stop cron")

    assert host.run("docker wait cron") == "0"
    log = host.run("docker logs cron")
    assert len(re.findall("/long: .* started", log)) == len(re.findall("(?m)^/long: finished", log))
    assert "failed after" not in log
