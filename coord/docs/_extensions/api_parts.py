"""The names in each part of the API reference. A page places a part with `<!-- generated: PART -->`."""

from typing import Final

from coord.docs._extensions.public_api import errors_of

API_PARTS: Final = {
    # client.md
    "api connecting": [
        "coord_client.connect",
        "coord_client.stop_on_signals",
        "coord_client.SessionState",
        "coord_client.renewal.tls_files",
        "coord_client.renewal.Renewable",
        "coord_client.renewal.Auth",
        "coord_client.renewal.Tls",
    ],
    "api client": ["coord_client.Client"],
    "api znodes": ["coord_client.Znode", "coord_client.Stat"],
    "api access control": [
        "coord_client.ACL",
        "coord_client.Permission",
        "coord_client.INHERITED_ACL",
        "coord_client.OPEN_ACL_UNSAFE",
        "coord_client.READ_ACL_UNSAFE",
        "coord_client.CREATOR_ALL_ACL",
        "coord_client.CREATOR_ALL_WORLD_READ_ACL",
    ],
    "api transactions": [
        "coord_client.Op",
        "coord_client.Check",
        "coord_client.Create",
        "coord_client.Set",
        "coord_client.Delete",
    ],
    "api watches": [
        "coord_client.Watch",
        "coord_client.Stream",
        "coord_client.WatchEvent",
        "coord_client.EventType",
        "coord_client.ChangeStream",
        "coord_client.ChangeSet",
        "coord_client.ZnodeEvent",
    ],
    "api leases": ["coord_client.Lease", "coord_client.Leases", "coord_client.LeaseInfo"],
    "api reads": ["coord_client.reads.Reads", "coord_client.reads.Answer"],
    "api crdts": [
        "coord_client.Crdts",
        "coord_client.crdt.CrdtCounter",
        "coord_client.crdt.CrdtMaxRegister",
        "coord_client.crdt.CrdtRegister",
        "coord_client.crdt.Texts",
        "coord_client.crdt.CrdtSet",
    ],
    "api threads": [
        "coord_client.sync",
        "coord_client.sync.client_per_process",
        "coord_client.sync.stop_on_signals",
        "coord_client.sync.ScopeEnded",
    ],
    # recipes.md
    "api lock": ["coord_client.recipes.lock", "coord_client.Lock"],
    "api election": ["coord_client.recipes.election", "coord_client.Election", "coord_client.Leadership"],
    "api partitions": ["coord_client.recipes.partitioner", "coord_client.Partitioner", "coord_client.Partition"],
    "api holding": [
        "coord_client.recipes.holding",
        "coord_client.Grant",
        "coord_client.Held",
        "coord_client.Contender",
    ],
    "api fencing": [
        "coord_client.fencing.FileFence",
        "coord_client.fencing.admit_in_sql",
        "coord_client.fencing.open_fenced_cursor",
        "coord_client.fencing.FENCES_TABLE",
        "coord_client.fencing.token_of",
    ],
    "api periodic job": ["coord_client.recipes.once", "coord_client.PeriodicJob", "coord_client.Run"],
    "api counter": ["coord_client.recipes.counter", "coord_client.Counter", "coord_client.Added"],
    "api queue": ["coord_client.recipes.queue", "coord_client.Queue", "coord_client.Item"],
    "api configuration": [
        "coord_client.recipes.config",
        "coord_client.ConfigCache",
        "coord_client.ConfigState",
        "coord_client.RejectedData",
    ],
    "api replicated state": [
        "coord_client.recipes.replicated",
        "coord_client.Replicated",
        "coord_client.Draft",
        "coord_client.Snapshot",
    ],
    # errors.md
    "api error tree": ["coord_protocol.errors"],
    "api errors": errors_of("coord_client"),
    "api error codes": ["coord_client.Code"],
    # admin.md
    "api admin": ["coord.admin.Admin"],
    "api status": [
        "coord.admin.ServerStatus",
        "coord.admin.JoiningMember",
        "coord.admin.SnapshotResponse",
        "coord.admin.LogHead",
    ],
    "api policies": ["coord.admin.Policy", "coord.admin.SubtreeConsistency", "coord.admin.DataType"],
    "api history": [
        "coord.admin.ClusterHistory",
        "coord.admin.Moment",
        "coord.admin.History",
        "coord.admin.Gap",
        "coord.admin.PastChange",
        "coord.admin.PastZnode",
        "coord.admin.Tenure",
        "coord.admin.RecipeKind",
        "coord.admin.DeletionReason",
        "coord.admin.Actor",
    ],
    "api admin errors": errors_of("coord.admin"),
    # testing.md
    "api fixtures": [
        "coord.testing.local.pytest_plugin.coord_server",
        "coord.testing.local.pytest_plugin.coord_cluster",
        "coord.testing.local.pytest_plugin.coord_world",
    ],
    "api embedded server": ["coord.embedded", "coord.EmbeddedServer", "coord.ServerEnded"],
    "api cluster": ["coord.open_cluster", "coord.Cluster", "coord.MemberEnded", "coord.NoLeader"],
    "api simulator": ["coord.simulated", "coord.SimulatedWorld"],
}
"""A class stands for itself and its public members. A module stands for its docstring alone."""
