"""Rules that a kind of subtree breaks on purpose. `coord/docs/concepts/consistency.md` explains them."""

from enum import Enum

from tests.conformance.kinds import Kind


class Exemption(Enum):
    """The subject of a rule, and the settings of the policies that are exempt."""

    DATA = "Data of a znode", "kind=crdt"
    VERSION = "Write with a version", "kind=crdt"
    DELETE = "Delete", "kind=crdt"
    MODES = "Ephemeral, sequential, container and TTL znodes", "kind=crdt"
    MULTI = "Multi", "kind=crdt"
    OWN_ACL = "ACL of a znode", "kind=crdt"
    EXISTING_ZNODES = "Policy for a subtree that has znodes", "kind=crdt"
    CLEARING = "Clearing the policy", "kind=crdt"
    ALWAYS_READ_ONLY_MODE = "Connection without a quorum", "reads=any", "kind=crdt"
    NO_STALE_READS = "Read without a quorum", "reads=linearizable", "kind=chain"
    NO_QUORUM = "Write without a quorum", "kind=crdt"
    LOST_MEMBER = "Write after the loss of a member", "kind=chain"
    QUOTA_IN_PARTITION = "Hard quota during a partition", "kind=crdt"
    LONG_REGISTER = "Size of a znode after a partition", "type=register"
    UNSAVED_READ = "Read before the disk has a write", "kind=crdt"
    ZXIDS = "Zxids in a stat", "kind=crdt"
    RESTORED_WATCH = "Watch after a reconnection", "kind=crdt"
    AUDIT_ZXID = "Audit record", "kind=crdt"
    UNMERGED_BACKUP = "Backup and `coord restore DIRECTORY`", "kind=crdt"
    UNMERGED_DISK = "Loss of one disk", "kind=crdt"
    STOPPED_MEMBER = "Removal of a stopped member", "kind=crdt"
    NEW_MEMBER = "Write at a new member", "kind=crdt"
    OWN_DISK = "Write at a member with a full disk", "kind=crdt"

    def covers(self, kind: Kind) -> bool:
        _, *settings = self.value
        return any(setting in kind.policy.split() for setting in settings)
