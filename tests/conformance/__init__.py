"""The same rules in every kind of subtree. `coord/docs/concepts/consistency.md` describes them for users.

    kinds        the kinds of subtrees, with a valid write for each, and what a read then shows
    exemptions   the rules that a kind breaks on purpose: one for each exception on that page
    stage        three replicas without processes, with one subtree, and their clients
    conditions   a missing permission, a quota, and full disks on a stage
    large_chain  a command: the backup and the restore of a chain subtree with 1,000,000 znodes

Each test is one rule, and runs once for each kind. No test is skipped: where a kind has an exemption, the test asserts
the documented behaviour instead.
"""
