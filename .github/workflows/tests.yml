# Each job calls a target of the Makefile, so the same command repeats a failure on your machine. Windows has no make.
name: tests

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  quick:
    name: make unit (Python ${{ matrix.python }}, ${{ matrix.system }})
    runs-on: ${{ matrix.system }}
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        system: [ubuntu-24.04, macos-15]
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: make demo unit PYTHON=python${{ matrix.python }}

  windows:
    name: the tests of make unit (Python ${{ matrix.python }}, Windows)
    runs-on: windows-2025
    timeout-minutes: 40
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - run: git config --global core.autocrlf false # the same bytes as on Linux
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: python -m pip install --constraint constraints.txt --editable ".[unit]"
      # UNIT and TESTS of the Makefile
      - run: >-
          python -m pytest --numprocesses 3
          --hypothesis-profile quick -m "not broker and not slow and not extra and not long" --cold-starts
          tests/shared tests/messaging tests/core tests/library --ignore=tests/library/secure --ignore=tests/library/analytics

  full:
    name: make ${{ matrix.targets }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        targets: [test-code, test-system, lint docs]
    env:
      # The default build of torch has gigabytes of CUDA.
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests run released versions from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # tests create namespaces and sandboxes
      - run: make --keep-going ${{ matrix.targets }}
