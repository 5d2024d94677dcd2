# This workflow has never run on a hosted service. A test checks it with actionlint.
name: gate

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.12", "3.13", "3.14"]
    timeout-minutes: 45
    runs-on: ubuntu-latest
    container:
      image: python:${{ matrix.python }}-bookworm  # the scripts install Debian's packages
      options: --init --privileged  # some tests create network namespaces and mount file systems
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"  # the checkout belongs to another user
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
        env:
          UV_PYTHON: /usr/local/bin/python3

  macos:
    timeout-minutes: 30
    runs-on: macos-latest
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: astral-sh/setup-uv@v6
      - run: uv run --locked pytest
