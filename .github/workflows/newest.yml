# A new release of a dependency can break RoleML without any commit, so this workflow also runs each week.
# The tests that `make test` leaves out run only then, or by hand before a release.
name: newest versions and long tests

on:
  push:
    branches: [main]
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  newest:
    name: make test-newest
    runs-on: ubuntu-24.04
    timeout-minutes: 90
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
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # tests create network namespaces
      - run: make test-newest

  long:
    name: make test-long
    if: github.event_name != 'push'
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      PIP_EXTRA_INDEX_URL: https://download.pytorch.org/whl/cpu
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: make test-long
