name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  # What a newcomer types, with the oldest and the newest Go.
  readme:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false # as in a fresh clone
      - run: sudo .ci/deps ip ping nft
      - run: make demo SUDO=sudo
      - run: make test
      - run: go install ./meshd ./kubeinit ./kubeinit/planet ./kubeinit/kubectl-planet
      - run: go -C kubeinit/planet-agent install

  # Together, the jobs readme, linux and integration run all suites of make ci.
  linux:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: test, make: test-long test-agent race-short }
          - { name: lint, make: vet lint lint-workflows tidy-check compatibility }
          - { name: build, make: build-all cross newer-gvisor dist DIST_PLATFORMS=linux/amd64 }
          - { name: simulators, make: sim-ci }
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build the last release
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.name }}
      - run: make ${{ matrix.make }}

  integration:
    runs-on: ubuntu-24.04
    container: # nightly.yml explains the image and the options
      image: buildpack-deps:bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: integration
      - run: make deps schemas integration example-raft robustness-ci kernel-smoke

  library:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        os: [macos-15, windows-2025]
    steps:
      - run: git config --global core.autocrlf false # tests compare files byte by byte
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - run: go test -timeout 30m ./overlay ./overlay/core ./overlay/meshnet ./overlay/meshtest ./overlay/openvpn ./overlay/overlaytest ./overlay/wireguard ./overlay/internal/datapath/netstack ./planet
      - run: go test -run "TestOpenUnderstandsTheCodesOfWinsock|TestSystemAcceptsTheOptionsOfAProbe" ./overlay/internal/datapath/udp
