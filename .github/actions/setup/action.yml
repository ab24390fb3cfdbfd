name: Set up Go
description: Installs Go, and restores the caches of the last commit that ran the same job.
inputs:
  cache:
    description: The name of the cache.
    required: true
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with:
        go-version: "1.26.8" # exact, because internal/lab/sim/steady patches the source of the runtime
        cache: false # that cache is saved only when the dependencies change
    - uses: actions/cache@v4
      with:
        path: |
          ~/go/pkg/mod
          ~/.cache/go-build
          ~/.cache/golangci-lint
          ~/.cache/planetmesh/api
          ~/.cache/planetmesh/fuzz
          ~/.cache/planetmesh/kubelab/bin-*
        key: ${{ inputs.cache }}-${{ github.sha }}
        restore-keys: ${{ inputs.cache }}-
