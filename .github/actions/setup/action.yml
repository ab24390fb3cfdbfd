name: Set up Go
description: Prepares a Linux runner, installs Go, and restores the caches of the last commit that ran the same job.
inputs:
  cache:
    description: The name of the cache.
    required: true
runs:
  using: composite
  steps:
    # The checkout belongs to another user. A cache that was saved with zstd, which .ci/deps installs, is found only with zstd.
    - name: Prepare the container
      if: job.container.id
      shell: bash
      run: |
        git config --system --add safe.directory '*'
        apt-get -qq update
        apt-get -qq install -y --no-install-recommends procps sudo zstd
    - name: Allow user namespaces, which Ubuntu 24.04 restricts
      shell: bash
      run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27.5" # exact, because lab/sim/steady patches the source of the runtime
        cache: false # that cache is saved only when the dependencies change
    - uses: actions/cache@v5
      with:
        path: |
          ~/go/pkg/mod
          ~/.cache/go-build
          ~/.cache/golangci-lint
          ~/.cache/planetmesh/api
          ~/.cache/planetmesh/fuzz
        key: ${{ inputs.cache }}-${{ github.sha }}
        restore-keys: ${{ inputs.cache }}-
    # Go keeps unused build results for five days, so a cache that every commit extends could fill the runner's 14 GB.
    - name: Limit the build cache to 5 GB
      shell: bash
      run: |
        if (($(du -sm "$(go env GOCACHE)" | cut -f 1) > 5000)); then
          go clean -cache
        fi
