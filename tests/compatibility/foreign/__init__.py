"""Tests with third-party clients: they must print the same with coord as with Debian's ZooKeeper.

A scenario is a file in the client's own language: commands for `zkCli.sh` (`zkcli/*.txt`) and for the C client's
`cli_mt` (`c/*.txt`), programs in Java (`java/*.java`) and for node (`node/*.js`). `clients` runs one on a server;
`masks` replaces what differs between any two runs; the rest must be equal, except for the differences in `known`.

`test_go` runs go-zookeeper (`go/*.go`) on a cluster whose members fail.
"""
