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
    timeout-minutes: 240 # with an empty cache, a shard first builds up to four versions of Kubernetes
    strategy:
      fail-fast: false
      matrix:
        shard: [1, 2, 3, 4]
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the tests build earlier releases
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: shard${{ matrix.shard }}
      - run: sudo env "HOME=$HOME" "PATH=$PATH" make test-all SHARD=${{ matrix.shard }} "LOGS=$RUNNER_TEMP/logs"
      - name: Make logs and caches readable
        if: always()
        run: sudo chown -R "$USER" "$RUNNER_TEMP/logs" ~/.cache
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: shard-${{ matrix.shard }}
          path: ${{ runner.temp }}/logs

  vulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true # as for a release
      - run: make vulncheck
