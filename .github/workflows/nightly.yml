name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  test-all:
    runs-on: ubuntu-24.04
    # The suites need Debian 12: its versions of outside programs, and its archive for other versions. They also need
    # all capabilities, a process 1 that reaps orphans, cgroups for podman, a /tmp that is not overlayfs, and ::1.
    container:
      image: buildpack-deps:bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 360 # the most that GitHub allows
    strategy:
      fail-fast: false
      matrix:
        # lab/kubelab needs cgroup v1, which GitHub's runners lack. That excludes demo-packages, the rest of
        # shard 3, and shard 4. docs/dev/conventions.md requires those suites before a tag.
        include:
          - { shard: 1, suites: SHARD=1 SKIP=demo-packages }
          - { shard: 2, suites: SHARD=2 }
          - { shard: 3, suites: SUITES=demo-experiment }
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build the last release
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: shard${{ matrix.shard }}
      - run: make deps
      - run: make test-all ${{ matrix.suites }} FUZZPART="$(date +%u)/7" LOGS=/tmp/logs # each fuzz target once a week
        timeout-minutes: 340 # leaves time to upload the logs
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: shard-${{ matrix.shard }}
          path: /tmp/logs

  vulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true # as for a release
      - run: make vulncheck
