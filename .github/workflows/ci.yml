name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # the exported API is compared with that of every release
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
      # Root, for the network namespaces; the home is that of the user whose Go caches are kept.
      - run: sudo env "HOME=$HOME" "PATH=$PATH" .ci/run
