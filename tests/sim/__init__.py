"""Tests of coord in the simulator (`coord.testing.sim`), with random workloads and faults, and with checks of all
results.

    __main__  seeds   the commands that run seeds: `python -m tests.sim`, and `python -m tests.sim.seeds` on all cores
    options           the options that both commands have
    run  shrink       executes a run: faults, healing, silence, verdict; reduces a failing run to fewer faults
    generator         draws a run from a seed: the cluster, the server's limits, the clients and the faults
    digests           digests of short runs, which two processes compute and compare
    scenarios         runs with chosen clients and faults
    bugs              seeded bugs, which the checks must report: `python -m tests.sim.bugs`
    faults            kinds of faults and of membership changes, and the code that injects them
    workloads         clients that test the servers with single requests
    programs          clients that use recipes, caches, threads and CRDT data
    cluster           a simulated cluster with checks, whose members and disks can change
    checks            invariants that are checked while the cluster runs, through `coord.testing.sim.observer`
    consistency       checkers of the answers that the clients have received

A seed reproduces a run bit for bit: `python -m tests.sim --seed N`.
"""
