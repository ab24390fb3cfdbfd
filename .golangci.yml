# golangci-lint v2, pinned in internal/tools/go.mod; run it with `make lint`.
# Nothing is on that is not listed here. A nolint comment names its linter and its reason.
version: "2"

run:
  timeout: 15m
  build-tags: [integration, openvpn, e2ekube, crowd, released]

linters:
  default: none
  enable:
    - depguard
    - errcheck
    - govet
    - misspell
    - modernize
    - nolintlint
    - revive
    - sloglint
    - staticcheck
    - unparam

  settings:
    # Directions of docs/architecture.md. internal/deptest checks the same without this linter, and what is reached indirectly.
    # File globs are absolute, so that the name of the clone's folder cannot matter.
    # lax: what matches deny is refused unless a longer entry of allow matches. A trailing $ means exactly this package.
    depguard:
      rules:
        programs:
          list-mode: lax
          files: [$all, "!${base-path}/meshd/**", "!${base-path}/kubeinit/**"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh/meshd, desc: nothing imports meshd}
            - {pkg: github.com/planetmesh/planetmesh/kubeinit, desc: nothing imports kubeinit}
        examples:
          list-mode: lax
          files: ["${base-path}/examples/**"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: an example shows package overlay; beside it only internal/lab/netlab may stand}
          allow:
            - github.com/planetmesh/planetmesh/overlay
            - github.com/planetmesh/planetmesh/examples
            - github.com/planetmesh/planetmesh/planet$
            - github.com/planetmesh/planetmesh/internal/lab/netlab
        embed:
          list-mode: lax
          files: ["${base-path}/examples/embed/**"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh/internal, desc: a program outside of this module must be able to copy this example}
        meshd:
          list-mode: lax
          files: ["${base-path}/meshd/**"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: "meshd imports overlay and internal"}
          allow:
            - github.com/planetmesh/planetmesh/overlay
            - github.com/planetmesh/planetmesh/meshd/internal
            - github.com/planetmesh/planetmesh/planet$
            - github.com/planetmesh/planetmesh/internal
        kubeinit:
          list-mode: lax
          files: ["${base-path}/kubeinit/**"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: "kubeinit imports internal, and overlay for its types"}
          allow:
            - github.com/planetmesh/planetmesh/overlay$
            - github.com/planetmesh/planetmesh/kubeinit/internal
            - github.com/planetmesh/planetmesh/internal
        overlay:
          list-mode: lax
          files: ["${base-path}/overlay/**", "!${base-path}/overlay/openvpn/**", "!${base-path}/overlay/overlaytest/**", "!$test"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: "overlay imports overlay/internal, planet, internal/shaper, internal/version and internal/plaintext; openvpn is joined to it by meshd"}
          allow:
            - github.com/planetmesh/planetmesh/overlay/internal
            - github.com/planetmesh/planetmesh/internal/plaintext$
            - github.com/planetmesh/planetmesh/internal/shaper$
            - github.com/planetmesh/planetmesh/planet$
            - github.com/planetmesh/planetmesh/internal/version$
        overlaytest:
          list-mode: lax
          files: ["${base-path}/overlay/overlaytest/**", "!$test"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: "overlaytest imports overlay, what overlay may, and natbox"}
          allow:
            - github.com/planetmesh/planetmesh/overlay$
            - github.com/planetmesh/planetmesh/overlay/internal
            - github.com/planetmesh/planetmesh/internal/natbox$
            - github.com/planetmesh/planetmesh/internal/shaper$
            - github.com/planetmesh/planetmesh/planet$
            - github.com/planetmesh/planetmesh/internal/version$
        openvpn:
          list-mode: lax
          files: ["${base-path}/overlay/openvpn/**", "!$test"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: openvpn stands on sockets and interfaces alone}
          allow:
            - github.com/planetmesh/planetmesh/overlay/openvpn
            - github.com/planetmesh/planetmesh/overlay/internal/udp$
            - github.com/planetmesh/planetmesh/overlay/internal/tunif$
        foundation:
          list-mode: lax
          files: ["${base-path}/internal/lab/netlab/**", "${base-path}/internal/natbox/**", "${base-path}/internal/cli/**", "${base-path}/internal/plaintext/**", "${base-path}/internal/version/**", "!${base-path}/internal/lab/meshlab/**"]
          deny:
            - {pkg: github.com/planetmesh/planetmesh, desc: what everything stands on imports nothing of it}
          allow:
            - github.com/planetmesh/planetmesh/internal
            - github.com/planetmesh/planetmesh/planet$
        embeddable:
          list-mode: lax
          files: ["${base-path}/overlay/**", "!$test"]
          deny:
            - {pkg: flag$, desc: a library does not parse flags}
            - {pkg: expvar, desc: metrics are meshd's}
            - {pkg: github.com/spf13, desc: commands are meshd's}
            - {pkg: golang.org/x/crypto/ssh, desc: overlay has no SSH}
            - {pkg: go.yaml.in/yaml, desc: overlay reads no configuration files}
            - {pkg: gopkg.in/yaml, desc: overlay reads no configuration files}
            - {pkg: sigs.k8s.io, desc: overlay knows no Kubernetes}
            - {pkg: k8s.io, desc: overlay knows no Kubernetes}
            - {pkg: github.com/prometheus, desc: metrics are meshd's}
            - {pkg: github.com/hashicorp/go-metrics, desc: metrics are meshd's}
            - {pkg: go.opentelemetry.io, desc: metrics are meshd's}
        pure:
          list-mode: lax
          files:
            - "${base-path}/overlay/internal/engine/*.go"
            - "${base-path}/overlay/internal/policy/*.go"
            - "${base-path}/overlay/internal/record/*.go"
            - "${base-path}/overlay/internal/trust/*.go"
            - "${base-path}/overlay/internal/wire/*.go"
            - "${base-path}/kubeinit/internal/plan/*.go"
            - "${base-path}/kubeinit/internal/etcdtune/*.go"
            - "${base-path}/internal/natbox/*.go"
            - "!$test"
          deny:
            - {pkg: net$, desc: pure functions of their input; net/netip is fine}
            - {pkg: net/http, desc: pure functions of their input}
            - {pkg: os, desc: pure functions of their input}
            - {pkg: syscall, desc: pure functions of their input}
            - {pkg: golang.org/x/sys, desc: pure functions of their input}
            - {pkg: golang.org/x/net, desc: pure functions of their input}
            - {pkg: github.com/vishvananda, desc: pure functions of their input}
            - {pkg: github.com/google/nftables, desc: pure functions of their input}
            - {pkg: github.com/hashicorp/memberlist, desc: pure functions of their input}
            - {pkg: github.com/quic-go, desc: pure functions of their input}
            - {pkg: golang.zx2c4.com, desc: pure functions of their input}
        hostnet:
          list-mode: lax
          files: [$all, "!${base-path}/overlay/internal/hostnet/**", "!${base-path}/internal/lab/netlab/**"]
          deny:
            - {pkg: github.com/vishvananda, desc: netlink belongs to hostnet and netlab}
        gossip:
          list-mode: lax
          files: [$all, "!${base-path}/overlay/internal/gossip/**", "!${base-path}/internal/lab/sim/baseline/**"]
          deny:
            - {pkg: github.com/hashicorp/memberlist, desc: memberlist belongs to gossip}
        unix:
          list-mode: lax
          files:
            - $all
            - "!${base-path}/overlay/internal/hostnet/**"
            - "!${base-path}/overlay/internal/gossip/**"
            - "!${base-path}/overlay/internal/udp/**"
            - "!${base-path}/overlay/internal/wgdev/**"
            - "!${base-path}/overlay/internal/wgfast/**"
            - "!${base-path}/overlay/internal/line/**"
            - "!${base-path}/overlay/internal/impair/**"
            - "!${base-path}/overlay/internal/fw/**"
            - "!${base-path}/overlay/openvpn/**"
            - "!${base-path}/internal/lab/netlab/**"
            - "!${base-path}/internal/cli/**"
            - "!${base-path}/kubeinit/internal/preflight/**"
            - "!${base-path}/kubeinit/internal/proof/**"
            - "!$test"
          deny:
            - {pkg: golang.org/x/sys/unix, desc: "system calls belong to hostnet, fw, impair, line, link, wgdev, wgfast, gossip, openvpn, netlab, cli, preflight and proof"}

    errcheck:
      exclude-functions:
        # Commands print to writers of internal/cli, which remembers what goes wrong; elsewhere these go to memory.
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
        - io.WriteString(fmt.State) # cannot fail
    govet:
      enable: [nilness, unusedwrite]
    misspell:
      mode: restricted
    nolintlint:
      require-explanation: true
      require-specific: true
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
          arguments: [{allowTypesBefore: "*testing.T,*testing.B,testing.TB"}]
        - name: context-keys-type
        - name: dot-imports
        - name: empty-block
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
          arguments: [sayRepetitiveInsteadOfStutters]
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
        - name: var-naming
    sloglint:
      kv-only: true
      no-global: default
      static-msg: true
      msg-style: lowercased
    staticcheck:
      # Documentation is revive's; ST1003 is its var-naming; QF are suggestions of taste.
      checks: [all, -ST1000, -ST1003, -ST1020, -ST1021, -ST1022, -QF*]

  exclusions:
    generated: lax
    rules:
      # A deferred Close is for reading or for the error path. After writing, Close is called and checked in the open.
      - linters: [errcheck]
        source: "^\\s*defer .*\\.(Close|CloseNow|Shutdown)\\("
      - linters: [errcheck]
        path: _test\.go
        text: "Error return value of `(.*\\.Close|os\\.RemoveAll)` is not checked"

formatters:
  enable: [gofmt]
  settings:
    gofmt:
      simplify: true

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
