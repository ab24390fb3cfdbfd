name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  # Together, these jobs run all parts of make ci.
  linux:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: test, make: test tests }
          - { name: lint, make: vet lint lint-workflows tidy-check released }
          - { name: build, make: build cross newer-gvisor dist DIST_PLATFORMS=linux/amd64 }
          - { name: simulators, make: sim-ci }
          - { name: integration, make: deps integration robustness-ci kernel-smoke, root: true }
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.name }}
      - if: ${{ !matrix.root }}
        run: make ${{ matrix.make }}
      # The home is that of the user whose Go caches are kept.
      - if: matrix.root
        run: sudo env "HOME=$HOME" "PATH=$PATH" make ${{ matrix.make }}

  library:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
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
          go-version: "1.26"
      - run: go test ./overlay ./overlay/meshnet ./overlay/meshtest ./overlay/openvpn ./overlay/overlaytest ./overlay/wireguard ./overlay/internal/datapath/netstack ./planet
      - run: go test -run "TestOpenUnderstandsTheCodesOfWinsock|TestSystemAcceptsTheOptionsOfAProbe" ./overlay/internal/datapath/udp
