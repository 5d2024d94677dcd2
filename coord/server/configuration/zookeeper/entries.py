"""Entries of ZooKeeper's configuration, and the two formats that have them: Java's properties and the JVM's flags."""

import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from coord.server.configuration.environment import SWITCHES
from coord.server.configuration.settings import ConfigError

FLAG_VARIABLES: Final = (
    *("JAVA_TOOL_OPTIONS", "JDK_JAVA_OPTIONS", "JAVA_OPTS", "JVM_OPTS", "JVM_FLAGS", "ZOOKEEPER_OPTS", "EXTRA_ARGS"),
    *("KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_JMX_OPTS", "KAFKA_LOG4J_OPTS", "KAFKA_OPTS"),
    *("SERVER_JVMFLAGS", "JVMFLAGS", "_JAVA_OPTIONS"),
)
"""Variables whose flags reach ZooKeeper's JVM. Later variables override earlier ones."""

FLAG_SCRIPTS: Final = ("environment", "zookeeper-env.sh", "java.env")
"""Scripts beside `zoo.cfg` that set these variables. Debian's service reads the first, and `zkEnv.sh` the others."""

_FLAG: Final = re.compile(
    r"""-D(?=zookeeper\.|jute\.|readonlymode\.|znode\.|java\.security\.(?:auth|krb5)\.)
        (?P<name>[\w.-]+) (?:= (?: \\?"(?P<double>[^"\s][^"]*?)\\?" | '(?P<single>[^'\s][^']*)' | (?P<bare>[^\s"']*) ))?
    """,
    re.VERBOSE,
)
_PROPERTY: Final = re.compile(r"(?P<name>(?:\\.|[^\s=:\\])*)\s*[=:]?(?P<text>.*)")


@dataclass(frozen=True, slots=True)
class ConfigEntry:
    """One setting of ZooKeeper."""

    name: str
    """Name as the operator has written it: the name of a property or of a variable."""

    text: str = field(repr=False)
    """The value, which may be a secret."""

    source: str
    """File or variable that contains the entry, for messages."""

    def invalid(self, expected: str) -> ConfigError:
        """Return the error for a wrong value. The message shows the value, so the entry must not be a secret."""
        return ConfigError(f"{self.name} = {self.text!r}: expected {expected}; correct it in {self.source}")

    def number(self, lowest: int = 1, highest: int = 2**31 - 1) -> int:
        """Return the value as a decimal or hexadecimal number. Raises `ConfigError`."""
        if found := re.fullmatch(r"(-?[0-9]{1,10})|(?:0[xX]|#)([0-9a-fA-F]{1,8})", self.text):
            number = int(found[1]) if found[1] else int(found[2], 16)
            if lowest <= number <= highest:
                return number
        raise self.invalid(f"a whole number from {lowest} to {highest}")

    def switch(self) -> bool:
        """Return the value as a truth value. Raises `ConfigError`."""
        if self.text.lower() not in SWITCHES:
            raise self.invalid("true or false")
        return SWITCHES[self.text.lower()]

    def items(self) -> list[str]:
        """Return the value as a list, whose items are separated by commas."""
        return [item for item in map(str.strip, self.text.split(",")) if item]


Entries = dict[str, ConfigEntry]
"""Entries by their `key_of`."""


def key_of(name: str) -> str:
    """Return the form in which names are compared. It is the same for an entry, its flag and its variable.

    >>> key_of("admin.serverPort"), key_of("zookeeper.admin.serverPort"), key_of("ADMIN_SERVER_PORT")
    ('adminserverport', 'adminserverport', 'adminserverport')
    """
    return re.sub(r"[._-]", "", name.removeprefix("zookeeper.").lower())


def by_key(entries: Iterable[ConfigEntry]) -> Entries:
    """Return the entries by their keys. A later entry replaces an earlier one, as in Java."""
    return {key_of(entry.name): entry for entry in entries}


def read_text(file: Path, named_by: str, encoding: str = "utf-8") -> str:
    """Return the content of a file. Raises `ConfigError`, which also names the setting `named_by`."""
    try:
        return file.read_text(encoding, errors="replace")
    except OSError as error:
        raise ConfigError(f"{file}: {error.strerror}; make the file readable, or correct {named_by}") from error


def parse_properties(text: str, source: str) -> Iterator[ConfigEntry]:
    r"""Yield the entries of a text in the format of `java.util.Properties`.

    >>> [(entry.name, entry.text) for entry in parse_properties("! no\na : x\\:1\nb y,\\\n  z", "zoo.cfg")]
    [('a', 'x:1'), ('b', 'y,z')]
    """
    pending = ""
    for line in [*map(str.lstrip, text.split("\n")), ""]:
        if not pending and line.startswith(("#", "!")):
            continue
        pending += line
        if (len(line) - len(line.rstrip("\\"))) % 2:
            pending = pending[:-1]
        elif pending:
            found = _PROPERTY.match(pending)
            assert found is not None, "each part of the pattern may be empty"
            yield ConfigEntry(_unescaped(found["name"]), _unescaped(found["text"]).strip(), source)
            pending = ""


def _unescaped(text: str) -> str:
    return re.sub(r"\\(?:u([0-9a-fA-F]{4})|(.))", lambda found: found[2] or chr(int(found[1], 16)), text)


def parse_flags(text: str, source: str) -> Iterator[ConfigEntry]:
    """Yield the entries among the flags of a JVM. The other flags concern only Java. Raises `ConfigError`.

    >>> [(entry.name, entry.text) for entry in parse_flags("-Xmx1g -Dfile.encoding=C -Djute.maxbuffer=5", "JVMFLAGS")]
    [('jute.maxbuffer', '5')]
    """
    if hidden := re.search(r"(?:^|\s)(@|-XX:VMOptionsFile=)\S+", text):
        raise ConfigError(f"{hidden[0].strip()}: coord does not read files of flags; put the flags into {source}")
    for found in _FLAG.finditer(text):
        yield ConfigEntry(found["name"], found["double"] or found["single"] or found["bare"] or "", source)


def read_flags(environment: Mapping[str, str], file: Path | None) -> Entries:
    """Return the entries among the flags of ZooKeeper's JVM. Raises `ConfigError`.

    The flags are in `environment`, and in the `FLAG_SCRIPTS` beside `file`, the `zoo.cfg`.
    """
    found = [entry for name in FLAG_VARIABLES for entry in parse_flags(environment.get(name, ""), name)]
    for script in () if file is None else map(file.with_name, FLAG_SCRIPTS):
        if script.is_file():
            found += parse_flags(re.sub(r"(?m)(^|\s)#.*", "", read_text(script, "its directory")), str(script))
    return by_key(found)


def read_properties(file: Path, named_by: str) -> Entries:
    """Return the entries of a file such as `zoo.cfg`. Raises `ConfigError`, which also names the setting `named_by`."""
    return by_key(parse_properties(read_text(file, named_by, "latin-1"), str(file)))


def is_server(key: str) -> bool:
    """Return whether `key` belongs to an entry `server.N`."""
    return re.match(r"server[0-9]", key) is not None


def overlay(lower: Entries, upper: Entries) -> Entries:
    """Return the entries of both, of which `upper` takes precedence. Two lists of servers are never mixed."""
    replaces_servers = any(map(is_server, upper))
    return {key: entry for key, entry in lower.items() if not (replaces_servers and is_server(key))} | upper
