version: 2
updates:
  # The other modules pin the laboratory's programs and the benchmarks' rivals, whose versions the manual names.
  - package-ecosystem: gomod
    directories:
      - /
      - /lab/embedtest
      - /examples/raft
      - /testbed/agent
      - /lab/tools
      - /kubeinit/planet-agent
      - /packaging
    schedule:
      interval: weekly
    groups:
      go:
        patterns: ["*"]
    ignore:
      # gVisor has no releases and no stable API; see docs/library.md.
      - dependency-name: gvisor.dev/gvisor
      # This version must be that of tsnet; see .ci/newer-gvisor.
      - dependency-name: github.com/tailscale/wireguard-go

  - package-ecosystem: github-actions
    directories:
      - /
      - /.github/actions/setup
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: npm
    directory: /packaging/site
    schedule:
      interval: weekly
