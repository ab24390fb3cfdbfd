# golangci-lint v2, pinned in lab/tools/go.mod; run it with `make lint`.
# Nothing is on that is not listed here. A nolint comment names its linter and its reason.
# Import rules are in lab/repotest/deptest.
version: "2"

run:
  build-tags: [integration, openvpn, e2ekube, crowd, released, monitoring, dns, firewalls, packages, routing, kernel, qemu, site, schemas, raft]

linters:
  default: none
  enable:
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
    modernize:
      disable: [embedlit] # a literal may name its embedded field, which shows where the other fields come from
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
      # Inventories and backups have X25519 keys, and age refuses to encrypt one file to those and to post-quantum keys.
      - linters: [staticcheck]
        text: "SA1019: (filippo.io/)?age\\.(ParseRecipients|GenerateX25519Identity) "

formatters:
  enable: [gofmt]
  settings:
    gofmt:
      simplify: true

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
