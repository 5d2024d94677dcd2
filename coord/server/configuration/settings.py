"""Types of the settings. `coord.server.configuration.loading` reads them from a file and flags."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Annotated

from coord.admin.four_letter_words import DEFAULT_WORDS, WORDS
from coord.config import (
    LARGEST_FRAME_BYTES,
    MAX_FRAME_BYTES,
    MAX_WAITING_BYTES,
    SNAPSHOT_LOG_BYTES,
    ReplicaConfig,
)
from coord.platform.sockets import is_wildcard
from coord.raft.config import Config as RaftConfig
from coord.raft.configuration import MemberInfo
from coord.raft.types import MemberId
from coord.server.security.principals import parse_rules
from coord.tree.change_history import WATCH_HISTORY_BYTES
from coord.tree.tree import MAX_STATE_BYTES
from coord.tree.watches import MAX_WATCH_BYTES
from coord_protocol.address import Address
from coord_protocol.status import OperatorSocketAddress

MAX_READERS = 32  # limited because the main process sends each entry batch to each reader

MAX_SECONDS = 2_147_483  # longest duration in a setting, because session timeouts are milliseconds in 32 bits

BACKLOG = 65_535
"""Number of connections that may wait to be accepted; Linux lowers it to `net.core.somaxconn`. All clients of a failed
member arrive at once, and a client that finds the backlog full repeats its attempt only after a second or more."""

DEFAULT_CLIENT_ADDRESS = Address("127.0.0.1", 2181)

AUTH_SCHEMES = ("sasl", "x509", "digest", "ip")
"""Schemes in which a client can have an identity."""

_is_digest = re.compile(r"[^:]+:(?:[A-Za-z0-9+/=]{4})+").fullmatch

JAAS_ADVICE = "to use a JAAS file, give --config zoo.cfg and set JVMFLAGS=-Djava.security.auth.login.config=FILE"


Seconds = Annotated[float, "duration"]
"""Type of a setting that users may write with units (`coord.server.configuration.durations`)."""


class ConfigError(Exception):
    """The configuration is invalid. The text names the key, the value and the expected value."""


@dataclass(frozen=True, slots=True)
class TimingSettings:
    """Durations in seconds."""

    heartbeat: Seconds = 0.05
    """Interval between the leader's heartbeats."""

    election: Seconds = 0.5
    """Election timeout. A new leader is elected when the leader is silent for one to two times this long, or at once
    when the link to the leader breaks."""

    lease_reads: bool = False
    """Whether the leader answers linearizable reads (sync) without a round trip to a quorum.

    Members then promise to elect no other leader for `election` seconds after each heartbeat. So a failed leader is not
    replaced before that time has passed, and a clock that violates `max_clock_drift` may cause a stale read.

    The setting is read only at the start. To turn it off, stop the member for longer than `election`."""

    max_clock_drift: float = 0.1
    """Maximum relative difference between the speeds of any two members' clocks. `lease_reads` relies on it."""

    tick: Seconds = 0.1
    """Interval at which keep-alives are collected into one log entry."""

    min_session: Seconds = 2.0
    max_session: Seconds = 60.0
    """Range of the session timeouts that clients may negotiate."""

    member_change_timeout: Seconds = 60.0
    """Seconds without progress after which the leader gives up adding a new member."""

    prune: Seconds = 10.0
    """Interval at which empty containers and znodes with an expired TTL are deleted."""


@dataclass(frozen=True, slots=True)
class Limits:
    """The table [limits]: what clients may use of a server."""

    max_frame_bytes: int = MAX_FRAME_BYTES
    """Size limit for a request; ZooKeeper's jute.maxbuffer."""

    max_connections: int = 10_000
    max_connections_per_address: int = 5_000
    """Limit for the connections from one IP address, so that one program cannot use all connections."""

    max_output_bytes: int = 8 * 1024 * 1024
    """Unread output above which a client is disconnected, not counting the answer that is being sent. A client with
    unread output is not served further requests, so in practice this setting limits watch events."""

    max_waiting_bytes: int = MAX_WAITING_BYTES
    """Limit for the requests of all clients that wait for earlier requests or are incomplete. Above the limit, the
    clients with the most waiting bytes are disconnected."""

    max_watch_bytes: int = MAX_WATCH_BYTES
    """Memory limit for the watches of all clients. Above it, a client that has used its small reserve gets an error for
    each further watch."""

    watch_history_bytes: int = WATCH_HISTORY_BYTES
    """Memory limit for the latest changes of znodes, in each process of the server. A watch can resume from a zxid as
    long as the changes after that zxid are kept."""

    max_state_bytes: int = MAX_STATE_BYTES
    """Memory limit for all znodes and plain leases. Above it, writes that add memory are refused. The leader's value
    applies to all members."""

    max_total_output_bytes: int = 64 * 1024 * 1024
    """Limit for the unread output of all clients. Above it, clients that do not read are disconnected
    (`coord.server.network.unread`)."""


@dataclass(frozen=True, slots=True)
class SnapshotSettings:
    """The table [snapshots]."""

    log_bytes: int = SNAPSHOT_LOG_BYTES
    """Bytes of new log entries after which a snapshot is written. If the last snapshot is larger, its size applies
    instead. The log before the last two snapshots is then deleted."""


@dataclass(frozen=True, slots=True)
class TlsSettings:
    """TLS for clients. With a certificate, the `client` port accepts TLS as well as plain text. All files are in PEM
    format."""

    client: Address | None = None
    """An additional port that accepts only TLS."""

    ca: Path | None = None
    """CA certificates. Clients must present a certificate signed by one of these CAs. The certificate's subject is the
    client's identity in the ACL scheme `x509`."""

    cert: Path | None = None
    """The server's certificate, followed by the intermediate certificates up to one that clients trust."""

    key: Path | None = None
    """Private key of `cert`, without a password."""

    required: bool = False
    """Whether clients that use plain text are disconnected, also at the `client` port and for all requests."""


@dataclass(frozen=True, slots=True)
class PeerTls:
    """TLS for links between members, used if both members have these files. All files are in PEM format, and read again
    when they change."""

    ca: Path | None = None
    """CA certificates. Any certificate that one of these CAs has signed proves membership, so use a CA that signs only
    members' certificates."""

    cert: Path | None = None
    """This member's certificate, used for incoming and outgoing links."""

    key: Path | None = None
    """Private key of `cert`, without a password."""


@dataclass(frozen=True, slots=True)
class KerberosSettings:
    """The table [kerberos]: SASL logins with Kerberos tickets, which need the extra `kerberos`."""

    keytab: Path | None = None
    """File with the server's keys; `keyTab` in ZooKeeper's JAAS file. It is read again for each login. None turns
    Kerberos off."""

    principal: str = ""
    """The server's principal, such as `zookeeper/HOST@REALM`. If it is empty, a ticket for any principal in the keytab
    is accepted, as with `principal="*"` in a JAAS file."""

    remove_host: bool = False
    """Whether user names omit the host of the principal; ZooKeeper's kerberos.removeHostFromPrincipal."""

    remove_realm: bool = False
    """Whether user names omit the realm of the principal; ZooKeeper's kerberos.removeRealmFromPrincipal."""

    auth_to_local: str = "DEFAULT"
    """Rules for the short name of a principal (`coord.server.security.principals`); ZooKeeper's
    security.auth_to_local."""


@dataclass(frozen=True, slots=True)
class Settings:
    """All settings of a server. Each field is a key or a table of the configuration file."""

    id: int = 1
    """Member id of this server."""
    data: Path = Path("coord-data")
    """The data directory."""
    client: Address = DEFAULT_CLIENT_ADDRESS
    """Address at which the server listens for clients."""
    peer: Address | None = None
    """Address at which the server listens for other members; by default its own address in `members`."""
    members: Mapping[int, Address] = field(default_factory=dict)
    """Initial members of a new cluster. An existing cluster uses its own configuration."""
    join: Address | None = None
    """Peer address of any member of a cluster to join."""
    peer_secret_file: Path | None = None
    """File with secrets, one per line, with which members authenticate each other. This member uses the first secret,
    and accepts all of them."""
    peer_secret: str = field(default="", repr=False)
    """Secrets in the format of `peer_secret_file`, from the environment variable COORD_PEER_SECRET. The file takes
    precedence."""
    peer_auth_required: bool = True
    """Whether a member with a secret or certificates refuses links to members that have neither. Set it to False only
    while credentials are introduced, one member at a time."""
    advertise_client: Address | None = None
    """Address that this member publishes in /zookeeper/config, which Curator then uses instead of its connection
    string. A wildcard stands for the host of the member's peer address. By default the member's own address in
    `member_clients`; without either, the member publishes no address."""
    member_clients: Mapping[int, Address] = field(default_factory=dict)
    """Addresses to publish for all `members`, like the `;` part of ZooKeeper's server lines. With this table, the
    znode of a new cluster is complete although some members have not started yet."""
    super_digest: str = ""
    """`NAME:BASE64`, the digest of `NAME:PASSWORD`: clients with that password pass every ACL and are operators."""
    super_digest_file: Path | None = None
    """File that contains the super digest, instead of `super_digest`."""
    closed_root: bool = False
    """Whether a new cluster begins with ACLs that leave the root and the system znodes to the operators. All its
    initial members need the setting. It has no effect on an existing cluster."""
    sasl_users: Path | None = None
    """File with the users that may authenticate with SASL: see `coord.server.security.users`."""
    sasl_passwords: str = field(default="", repr=False)
    """Users in the format of `sasl_users`, from the environment variable COORD_SASL_PASSWORDS. The file takes
    precedence."""
    sasl_superusers: Sequence[str] = ()
    """SASL users that pass every ACL and are operators; ZooKeeper's superUser and superUser.SUFFIX."""
    sasl_allow_failed: bool = False
    """Whether a client stays connected, without a SASL identity, after a failed SASL login; ZooKeeper's
    allowSaslFailedClients. It has no effect if `required_auth` contains `sasl`."""
    required_auth: Sequence[str] = ()
    """Schemes of which a client must have one identity before its first request; ZooKeeper's enforce.auth.schemes.
    ZooKeeper's sessionRequireClientSASLAuth is `["sasl"]`. Empty: no identity is required."""
    ensemble_names: Sequence[str] = ()
    """Names of this cluster in the scheme `ensemble`; ZooKeeper's ensembleAuthName. A client that names another
    cluster is disconnected. Empty: every name is accepted."""
    reconfig: bool = False
    """Whether operators may also change members with ZooKeeper's `reconfig`."""
    read_only_mode: bool = False
    """Whether this server serves reads while there is no leader, to clients that accept read-only mode."""
    four_letter_words: Sequence[str] = DEFAULT_WORDS
    """Four-letter words that are answered (`coord.admin.four_letter_words`); `*` means all."""
    admin: Address | None = None
    """Address for metrics, health probes and the commands of ZooKeeper's AdminServer (`coord.admin.http`), or None."""
    admin_required: bool = True
    """Whether the server refuses to start if it cannot listen at `admin`. Otherwise it logs a warning."""
    metrics: Address | None = None
    """Second address that answers like `admin`, because ZooKeeper's Prometheus exporter has a port of its own."""
    readers: int = 0
    """Number of reader processes (`coord.readers`)."""
    log_level: str = "info"
    log_format: str = "text"
    audit_log: Path | None = None
    """File that records which client changed what (`coord.server.logs.audit_log`), or None."""
    timing: TimingSettings = TimingSettings()
    limits: Limits = Limits()
    snapshots: SnapshotSettings = SnapshotSettings()
    tls: TlsSettings = TlsSettings()
    peer_tls: PeerTls = PeerTls()
    kerberos: KerberosSettings = KerberosSettings()

    @property
    def answered_words(self) -> frozenset[str]:
        """Four-letter words that are answered. As in ZooKeeper this always includes `srvr`, and in read-only mode
        `isro`, with which clients look for a server that accepts writes."""
        words = WORDS if "*" in self.four_letter_words else self.four_letter_words
        return frozenset({*words, "srvr", *(("isro",) if self.read_only_mode else ())})

    @property
    def voters(self) -> tuple[MemberId, ...]:
        """Initial voters of a new cluster; empty if the server joins an existing one."""
        if self.join is not None:
            return ()
        return tuple(MemberId(member) for member in sorted(self.members)) or (MemberId(self.id),)

    @property
    def infos(self) -> tuple[MemberInfo, ...]:
        """Initial voters with their addresses."""
        addresses = {MemberId(member): str(address) for member, address in self.members.items()}
        clients = {MemberId(member): str(address) for member, address in self.member_clients.items()}
        return tuple(
            MemberInfo(member, addresses.get(member, self.peer_address), client=clients.get(member, ""))
            for member in self.voters
        )

    @property
    def listens_to_members(self) -> Address | None:
        """Address to listen on for other members; None for a cluster of one that no other member can join."""
        return self.peer or self.members.get(self.id)

    @property
    def peer_address(self) -> str:
        """Peer address that is published to other members; "" if the server has no peer address, or only a wildcard, to
        which other members could not connect."""
        address = self.members.get(self.id) or self.peer
        return "" if address is None or is_wildcard(address.host) else str(address)

    @property
    def published_client(self) -> Address | None:
        """Address that this member publishes in /zookeeper/config, or None."""
        return self.advertise_client or self.member_clients.get(self.id)

    def replica_config(
        self,
        incarnation: int,
        directory_id: int,
        operator_socket: OperatorSocketAddress | None = None,
    ) -> ReplicaConfig:
        """Return the part of the settings that the replica needs.

        `incarnation` identifies this start of the member, and `directory_id` identifies its data directory.
        The caller adds the passwords and certificates, which can change (`coord.server.security.secrets`).
        """
        return ReplicaConfig(
            raft=RaftConfig(
                member=MemberId(self.id),
                voters=self.voters,
                infos=self.infos,
                incarnation=incarnation,
                heartbeat_interval=self.timing.heartbeat,
                active_period=5 * self.timing.tick,  # a follower reports its reading clients once per tick
                election_timeout=self.timing.election,
                lease_reads=self.timing.lease_reads,
                max_clock_drift=self.timing.max_clock_drift,
            ),
            client_address=str(self.published_client or self.client),
            publishes_client_address=self.published_client is not None,
            peer_address=self.peer_address,
            operator_socket=operator_socket,
            directory_id=directory_id,
            tick=self.timing.tick,
            min_session_timeout=self.timing.min_session,
            max_session_timeout=self.timing.max_session,
            max_frame_bytes=self.limits.max_frame_bytes,
            max_waiting_bytes=self.limits.max_waiting_bytes,
            max_watch_bytes=self.limits.max_watch_bytes,
            watch_history_bytes=self.limits.watch_history_bytes,
            max_state_bytes=self.limits.max_state_bytes,
            closed_root=self.closed_root,
            sasl_superusers=frozenset(self.sasl_superusers),
            sasl_allow_failed=self.sasl_allow_failed,
            required_auth=tuple(self.required_auth),
            ensemble_names=tuple(self.ensemble_names),
            reconfig=self.reconfig,
            audit=self.audit_log is not None,
            read_only_mode=self.read_only_mode,
            member_change_timeout=self.timing.member_change_timeout,
            prune_interval=self.timing.prune,
            snapshot_log_bytes=self.snapshots.log_bytes,
        )


def _check_published_addresses(settings: Settings) -> None:
    for key, address in (("join", settings.join), ("advertise_client", settings.advertise_client)):
        if address is not None and address.port == 0:
            raise ConfigError(f"{key} = {str(address)!r}: other programs connect to this address; give its port, not 0")
    if settings.member_clients and settings.member_clients.keys() != settings.members.keys():
        raise ConfigError(
            f"member_clients: lists the members {sorted(settings.member_clients)}, but [members] lists"
            f" {sorted(settings.members)}; give an address for each member, or remove the table"
        )


def read_super_digest(path: Path) -> str:
    """Return the digest in `super_digest_file`. Raises `ConfigError`, which never contains the digest."""
    setting = f"super_digest_file = {str(path)!r}"
    try:
        digest = path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError as error:
        raise ConfigError(f"{setting}: {error.strerror}; give a readable file") from error
    if not digest:
        raise ConfigError(f"{setting}: the file is empty; write NAME:BASE64 to it")
    if not _is_digest(digest):
        raise ConfigError(f"{setting}: expected NAME:BASE64, as `coord digest NAME` prints it")
    return digest


def check(settings: Settings) -> None:
    """Raise `ConfigError` if the settings are invalid or contradict each other."""
    if not __debug__:
        raise ConfigError("python -O removes checks that keep data safe; start it without -O")
    members, timing = settings.members, settings.timing
    if settings.join is not None and members:
        raise ConfigError(
            f"join = {str(settings.join)!r}: [members] is also set; the initial members of a cluster list each other"
            " in [members], and a member that joins receives the list from the cluster: give one of the two"
        )
    if settings.join is not None and settings.peer is None:
        raise ConfigError("peer is missing: a member that joins a cluster needs HOST:PORT to listen for the others")
    _check_published_addresses(settings)
    if members and settings.id not in members:
        listed = ", ".join(str(member) for member in sorted(members))
        raise ConfigError(f"id = {settings.id}: not among the members listed ({listed}); give its number in [members]")
    if not 1 <= settings.id <= 0xFFFF_FFFF:
        raise ConfigError(f"id = {settings.id}: expected a number from 1 to 4294967295")
    for name, seconds in asdict(timing).items():
        if name not in ("lease_reads", "max_clock_drift") and not 0 < seconds <= MAX_SECONDS:
            raise ConfigError(f"timing.{name} = {seconds}: expected seconds above 0, and at most {MAX_SECONDS}")
    if timing.heartbeat * 4 > timing.election:
        raise ConfigError(
            f"timing.election = {timing.election}: expected at least four heartbeats ({timing.heartbeat} s each), "
            "or a healthy leader would be replaced over one late message"
        )
    if not 0 <= timing.max_clock_drift < 1:
        raise ConfigError(
            f"timing.max_clock_drift = {timing.max_clock_drift}: expected a part of the time from 0 to less than 1, "
            "like 0.1"
        )
    if not 0 < timing.min_session <= timing.max_session:
        raise ConfigError(
            f"timing.min_session = {timing.min_session}: expected more than 0 and at most max_session "
            f"({timing.max_session})"
        )
    if not 0 <= settings.readers <= MAX_READERS:
        raise ConfigError(f"readers = {settings.readers}: expected 0 to {MAX_READERS} processes")
    if settings.snapshots.log_bytes <= 0:
        raise ConfigError(
            f"snapshots.log_bytes = {settings.snapshots.log_bytes}: expected a number of bytes above 0, like 67108864"
        )
    for name, value in asdict(settings.limits).items():
        if not 0 < value < 2**63:
            raise ConfigError(f"limits.{name} = {value}: expected a number above 0 and below 2^63")
    if settings.limits.max_frame_bytes > LARGEST_FRAME_BYTES:
        raise ConfigError(
            f"limits.max_frame_bytes = {settings.limits.max_frame_bytes}: expected at most {LARGEST_FRAME_BYTES};"
            " store larger values elsewhere, and a reference to them here"
        )
    for word in settings.four_letter_words:
        if word != "*" and word not in WORDS:
            raise ConfigError(f"four_letter_words = {word!r}: expected some of {', '.join(WORDS)}, or * for all")
    _check_tls(settings.tls)
    _check_peer_tls(settings.peer_tls)
    _check_authentication(settings)
    if settings.log_level not in {"debug", "info", "warning", "error"}:
        raise ConfigError(f"log_level = {settings.log_level!r}: expected debug, info, warning or error")
    if settings.log_format not in {"text", "json"}:
        raise ConfigError(f"log_format = {settings.log_format!r}: expected text or json")


def _check_authentication(settings: Settings) -> None:
    """Check the settings for logins. A server that requires a scheme must offer it, or no client could log in."""
    if settings.super_digest and not _is_digest(settings.super_digest):
        raise ConfigError("super_digest: expected NAME:BASE64, as `coord digest NAME` prints it")  # the value is secret
    for scheme in settings.required_auth:
        if scheme not in AUTH_SCHEMES:
            raise ConfigError(
                f"required_auth = {scheme!r}: expected some of {', '.join(AUTH_SCHEMES)}; Kerberos is part of sasl"
            )
    kerberos = settings.kerberos
    missing = set() if settings.sasl_users or settings.sasl_passwords or kerberos.keytab else {"sasl"}
    missing |= {"x509"} if settings.tls.ca is None else set()
    if settings.required_auth and missing.issuperset(settings.required_auth):
        raise ConfigError(
            f"required_auth = {', '.join(settings.required_auth)!r}: no client could log in; set sasl_users or"
            f" kerberos.keytab for sasl, or tls.ca for x509; {JAAS_ADVICE}"
        )
    if kerberos.principal and kerberos.keytab is None:
        raise ConfigError(f"kerberos.principal = {kerberos.principal!r}: its keys are missing; set kerberos.keytab")
    try:
        parse_rules(kerberos.auth_to_local)
    except ValueError as error:
        raise ConfigError(
            f"kerberos.auth_to_local: {error}; expected DEFAULT, or rules like RULE:[1:$1@$0](.*@REALM)s/@.*//"
        ) from None


def _check_tls(tls: TlsSettings) -> None:
    """Check that the TLS settings are complete. `coord.server.security.certificates` checks the files."""
    if tls.cert is None:
        required = "true" if tls.required else None
        for name, value in (("key", tls.key), ("ca", tls.ca), ("client", tls.client), ("required", required)):
            if value is not None:
                raise ConfigError(
                    f"tls.{name} = {str(value)!r}: TLS needs a certificate; give its PEM file as tls.cert"
                )
    elif tls.key is None:
        raise ConfigError(f"tls.cert = {str(tls.cert)!r}: its private key is missing; give its PEM file as tls.key")


def _check_peer_tls(tls: PeerTls) -> None:
    files = {"ca": tls.ca, "cert": tls.cert, "key": tls.key}
    if any(files.values()) and not all(files.values()):
        missing = ", ".join(f"peer_tls.{name}" for name, file in files.items() if file is None)
        raise ConfigError(f"{missing}: missing; TLS between members needs ca, cert and key: give the PEM file of each")
