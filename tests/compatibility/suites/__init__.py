"""Run the test suites of kazoo and aiozk, as published on PyPI, against three coord servers.

    uv run python -m tests.compatibility.suites

The suites are not modified. They run in their own environment, the dependency group `suites` of `pyproject.toml`.
aiozk's tests find the servers in the environment variables ZK_HOST and ZK_PORT; kazoo's use a class of its test
harness, which `kazoo_cluster` replaces. `running` runs them and collects the outcome of each test.
"""
