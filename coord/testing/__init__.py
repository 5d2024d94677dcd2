"""Servers for the tests of applications. `coord` exports the entry points, such as `coord.embedded`.

local/   real servers on this machine, and the fixtures for pytest
sim/     a whole cluster and its clients in virtual time
"""
