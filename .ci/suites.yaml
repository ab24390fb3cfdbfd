# Every check, demo and measurement of the repository. `make suite NAME=demo` runs one suite, and so does `make demo`.
# lab/suites reads this table, and CONTRIBUTING.md explains the tiers.
#
#   name        The name of the suite. "NAME,VARIABLE=VALUE" is the suite NAME with that variable.
#   tier        always: .ci/run and make ci run the suite.
#               ci:     make ci runs the suite. .ci/run adds the suite when something in `about` has changed.
#               heavy:  only make test-all runs the suite.
#               manual: the suite runs only by its name.
#   help        The line of make help-all. The suite's variables stand in parentheses.
#   about       Packages, trees (DIR/...), files, or patterns of file names (*_linux.go). "..." is every package.
#               make test-all SINCE= also counts everything that these packages import. For a suite of CI that is about
#               "...", it counts every file, because tests read pages and examples.
#   needs       Programs that .ci/deps installs first.
#   builds      Make targets that are built first.
#   run         Commands of bash. "$@" is TESTFLAGS.
#   privileged  The suite needs root, and mostly waits. CI runs these suites beside the others.
#   timed       The suite has budgets of real time or lost packets, which make timing and make test-all enforce.
#   shard       The part of make test-all that has the suite; 1 by default.
#   coveredBy   That other suite checks the same, so this suite is left out if the other suite runs as a whole.
#   combines    make test-all runs this suite in place of those suites, if it would run all of them.

# A change to one of these files affects every suite.
everything: go.mod go.sum Makefile .ci/netadmin

# Every command begins with these lines.
prelude: |
  root=$PWD
  meshd=$root/bin/meshd
  native=$(go env GOOS)/$(go env GOARCH)
  modules=(. testbed/agent kubeinit/planet-agent packaging lab/embedtest examples/raft) # the others only pin programs
  # make test-all points DOCS at a copy, and sets INTEROP_LOG and KUBE_FAULTS to nothing.
  docs=$(realpath -m "${DOCS:-docs}")
  benchmarks=$docs/dev/benchmarks.md
  interop_log=${INTEROP_LOG-$root/bin/interop-log.md}

  # These compile as the user, and give only the resulting program the capabilities for network namespaces.
  netns_run() { go run -exec "$root/.ci/netadmin" "$@"; }
  netns_test() { go test -vet=off -exec "$root/.ci/netadmin" "$@"; }

  # Simulations allocate a lot, so tests trade memory for time. Benchmarks keep Go's default.
  less_gc() { GOGC=${GOGC:-400} "$@"; }
  # Some tests wait, so more packages run at once than there are CPUs.
  go_test() { less_gc go test -vet=off -p $(($(getconf _NPROCESSORS_ONLN) + 2)) -timeout 40m "$@"; }
  # test_changed is go_test for the packages that .ci/run has found changed, or else for all packages.
  test_changed() {
    local packages
    packages=$(go list -e -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ${CHANGED_PACKAGES:-./...})
    [[ ! $packages ]] || go_test "$@" $packages
  }

  # packages_with prints the packages outside the laboratories that have a test whose name begins with a pattern of grep.
  packages_with() { grep -rl --include='*_test.go' --exclude-dir=lab "^func \($1\)" . | xargs dirname | sort -u; }

  # By default, a program with the race detector sleeps for a second when it exits. Without GOEXPERIMENT, the detector
  # misses the allocations of the packages in ci_race, and reports races on reused memory
  # (sizeSpecializedMallocEnabled in cmd/compile/internal/ssagen/ssa.go).
  use_race_detector() { export CGO_ENABLED=1 GORACE=atexit_sleep_ms=0 GOEXPERIMENT=nosizespecializedmalloc; }
  # The race detector makes the arithmetic of handshakes, signatures and key derivation several times slower. CI therefore
  # does not instrument these outside packages, which start no goroutine. The suite race instruments every package.
  ci_race=(-race)
  for package in crypto/internal/fips140/{edwards25519/...,nistec/...,bigmod,mlkem} golang.org/x/crypto/scrypt; do
    ci_race+=("-gcflags=$package=-race=false")
  done

  # on_testbed runs the tests of testbedtest as the operator of the cluster of demo-testbed.
  on_testbed() {
    go build -o bin/lab/testbed ./lab/demo/testbed
    go test -tags e2ekube -count=1 -v -timeout 40m -exec "$root/bin/lab/testbed -bin $root/bin -exec" ./lab/testbedtest "$@"
  }
  # local_studies builds the studies, and runs them on the local back end.
  local_studies() {
    go build -o bin/lab/ ./lab/demo/testbed ./lab/demo/studies
    rm -rf bin/lab/root
    examples/studies/root.sh bin/lab
    bin/lab/studies -local "$@"
  }

suites:
  # ---- What every change passes

  - name: test
    tier: always
    help: the fast tests, including whole meshes in virtual time; needs only Go
    about: ...
    run: make test
    coveredBy: test-long

  - name: lint
    tier: always
    help: gofmt, staticcheck and the other linters of .golangci.yml, and the length of new lines
    about: ... .golangci.yml .ci/long-lines
    run: |
      .ci/long-lines
      linter=$PLANETMESH_CACHE/tools/golangci-lint
      go -C lab/tools build -buildvcs=false -ldflags=-s -gcflags='github.com/...=-l -dwarf=false' -o "$linter" \
        github.com/golangci/golangci-lint/v2/cmd/golangci-lint # the flags save the compiler work
      for module in "${modules[@]}"; do (cd "$module" && GOOS=linux "$linter" run); done

  - name: vet
    tier: always
    help: go vet on every module and with every build tag
    about: ... .ci/vet
    run: .ci/vet

  - name: compatibility
    tier: always
    help: the examples of the last release compile, and its flags, keys, JSON fields and exit codes stay or have an upgrade step
    about: ... .ci/release
    run: |
      go run ./lab/compatibility
      go_test -run '^TestReleased|^TestPublishedSchemaIsCurrent' $(packages_with 'TestReleased\|TestPublishedSchemaIsCurrent')

  - name: demo
    tier: always
    help: three sites become one network; root or user namespaces
    about: meshd lab/demo/three-sites
    needs: ip ping nft
    builds: bin/meshd
    run: netns_run ./lab/demo/three-sites -meshd bin/meshd
    privileged: true
    timed: true

  - name: integration
    tier: always
    help: tests in network namespaces and with the programs of make deps (RACE=no leaves out the race detector); root or user namespaces
    about: ... .ci/tagged
    builds: bin/meshd
    run: |
      if [[ ${RACE:-} != no ]]; then
        use_race_detector
        set -- "${ci_race[@]}" "$@"
      fi
      MESHD=$meshd .ci/tagged integration -parallel 8 -timeout 30m "$@"
      cd testbed/agent
      "$root/.ci/tagged" integration "$@"
    privileged: true

  # ---- The rest of make ci

  - name: test-long
    tier: ci
    help: all tests without a build tag, also the long tests and those of the laboratories
    about: ...
    run: test_changed "$@"

  - name: test-meshes
    tier: ci
    help: the long tests of whole meshes in virtual time
    about: overlay/internal/admission/... overlay/internal/peering/... overlay/internal/routing/... overlay/internal/model/...
    run: go_test "$@" ./overlay ./overlay/core ./overlay/overlaytest ./overlay/meshnet ./overlay/meshtest
    coveredBy: test-long

  - name: test-agent
    tier: ci
    help: the tests of planet-agent, which is a module of its own
    about: testbed/... kubeinit/planet-agent planet
    run: less_gc go -C testbed/agent test -vet=off "$@" ./...

  # Several packages run at once, so each gets one CPU. The race detector finds the same races, because it compares happens-before order.
  - name: race-short
    tier: ci
    help: the fast tests with the race detector
    about: ...
    needs: gcc
    run: |
      use_race_detector
      test_changed "${ci_race[@]}" -short -cpu 1
    coveredBy: race

  - name: build-all
    tier: ci
    help: every program for this machine, and kubeinit and meshd for hosts of other platforms
    about: meshd kubeinit kubeinit/kubectl-planet kubeinit/planet-agent internal/version *_arm64.* *_amd64.*
    builds: bin/meshd
    run: make -o bin/meshd build # other suites are running that meshd

  # build-all has compiled most of the packages for linux/arm64 with the usual flags. The flags here save the compiler work.
  - name: cross
    tier: ci
    help: cross-compile the library, meshd and examples/embed for the other platforms, and kubeinit and kubectl-planet for macOS
    about: examples/embed *_other.go *_unix.go *_darwin.go *_windows.go *_arm64.* *_amd64.*
    run: |
      library=(./overlay/... ./meshd ./examples/embed) quickly='-gcflags=all=-N -l -dwarf=false'
      GOOS=linux GOARCH=arm64 go build "${library[@]}"
      GOOS=windows GOARCH=amd64 go build "$quickly" "${library[@]}"
      GOOS=darwin GOARCH=arm64 go build "$quickly" "${library[@]}" ./kubeinit ./kubeinit/kubectl-planet

  - name: example-raft
    tier: ci
    help: examples/raft loses each member in virtual time, and runs with real sockets in three namespaces; root or user namespaces
    about: examples/raft lab/raftlab
    needs: ip nft
    run: |
      less_gc go -C examples/raft test -vet=off .
      go -C examples/raft build -buildvcs=false -o "$root/bin/lab/raft" .
      RAFT=$root/bin/lab/raft netns_test -tags raft -count=1 ./lab/raftlab

  - name: newer-gvisor
    tier: ci
    help: the library compiles with the version of gVisor that tailscale.com requires
    about: overlay/internal/datapath/netstack lab/bench/embed/rivals/... .ci/newer-gvisor
    run: .ci/newer-gvisor

  - name: tidy-check
    tier: ci
    help: go.mod and go.sum are tidy
    about: ...
    run: for module in "${modules[@]}"; do go -C "$module" mod tidy -diff; done

  - name: schemas
    tier: ci
    help: an outside validator checks every example, and random changes of the examples, against the JSON schemas
    about: >
      docs/schemas/... examples/... internal/text/yamldoc/... meshd/internal/conf meshd/internal/orgfile
      kubeinit/internal/model/inventory testbed/plugin/manifest
    needs: /usr/bin/jsonschema
    run: |
      go_test -tags schemas -run TestSchemaAccepts "$@" ./meshd/internal/conf ./meshd/internal/orgfile \
        ./kubeinit/internal/model/inventory ./testbed/plugin/manifest

  - name: sim-ci
    tier: ci
    help: the simulator with 50 fixed fault schedules and 50 fixed histories, and the membership simulator with ten seeds
    about: overlay/internal/peering/... overlay/internal/routing/discovery overlay/internal/routing/introduce overlay/internal/admission/... overlay/overlaytest lab/sim/...
    run: |
      go run ./lab/sim -seeds 50 -seed 1 -gateways 12 -longest 15m -shrink 1m
      go run ./lab/sim -recovery -seeds 50 -seed 1 -shrink 10s
      go run ./lab/sim/trust -seeds 10 -seed 101 -shrink 1m

  - name: robustness-ci
    tier: ci
    help: the robustness test with the scenarios that have found faults; root
    about: overlay/internal/host/... overlay/internal/routing/... overlay/internal/admission/acl lab/robustness/...
    needs: ip nft openvpn squid
    builds: bin/meshd bin/tools/meshd-released
    run: netns_run ./lab/robustness -meshd bin/meshd -shrink 0 lab/robustness/testdata/*.json
    privileged: true

  - name: kernel-smoke
    tier: ci
    help: the kernel's WireGuard meshes with both ciphers, wireguard-go and the last release, in one short QEMU boot; root
    about: overlay/internal/datapath/wgdev overlay/internal/datapath/link .ci/kernel .ci/guest .ci/guest-kernel
    needs: busybox cpio ip modprobe nft ping qemu-system-x86_64
    builds: bin/meshd
    run: MESHD=$meshd .ci/kernel --smoke
    privileged: true

  # ---- The mesh

  - name: demo-nat
    tier: heavy
    help: NAT traversal with symmetric NATs, blocked UDP, and a relay failover during a 1 GB transfer; root or user namespaces
    about: meshd lab/demo/nat
    needs: ip nft
    builds: bin/meshd
    run: netns_run ./lab/demo/nat -meshd bin/meshd

  - name: demo-planet
    tier: heavy
    help: emulate the latency between Kyoto, Zurich and São Paulo, record it and replay it; root or user namespaces
    about: meshd lab/demo/planet examples/planets/...
    needs: ip nft
    builds: bin/meshd
    run: netns_run ./lab/demo/planet -meshd bin/meshd

  - name: demo-campus
    tier: heavy
    help: overlapping LANs, DNS names, and the failover of two gateways behind FRR under an ACL; root, Debian
    about: meshd lab/demo/campus docs/routing.md
    needs: curl dig ip nft vtysh
    builds: bin/meshd
    run: go run ./lab/demo/campus -meshd bin/meshd
    timed: true

  - name: demo-trust
    tier: heavy
    help: sites join and renew after the first issuer is lost; a stolen key is revoked; root or user namespaces, two minutes
    about: meshd lab/demo/trust
    needs: ip nft
    builds: bin/meshd
    run: netns_run ./lab/demo/trust -meshd bin/meshd

  - name: demo-doctor
    tier: heavy
    help: meshd doctor names ten random faults, and its fixes end them (SEED=, FAULTS=all); root or user namespaces, minutes
    about: meshd lab/demo/doctor
    needs: ip iptables nft ps script tc
    builds: bin/meshd
    run: netns_run ./lab/demo/doctor -meshd bin/meshd -seed "${SEED:-0}" -faults "${FAULTS:-}"
    timed: true

  - name: demo-embed
    tier: heavy
    help: members without root, which are a Go program, curl through meshd's proxy, and a raft cluster; root or user namespaces
    about: meshd lab/demo/embed lab/embedtest/...
    needs: curl ip nft setpriv
    builds: bin/meshd
    run: |
      go -C lab/embedtest build -o "$root/bin/lab/demomember" ./demomember
      netns_run ./lab/demo/embed -meshd bin/meshd -member bin/lab/demomember
    timed: true

  - name: demo-kernel
    tier: heavy
    help: kernel WireGuard in QEMU; meshd is killed during a transfer; root, minutes
    about: meshd lab/demo/kernel .ci/guest .ci/guest-kernel
    needs: busybox cpio ip modprobe nft qemu-system-x86_64
    builds: bin/meshd
    run: go run ./lab/demo/kernel -meshd bin/meshd

  - name: kernel
    tier: heavy
    help: all tests of the kernel data path, in QEMU; root, minutes
    about: meshd overlay/internal/datapath/wgdev lab/meshlab .ci/kernel .ci/guest .ci/guest-kernel
    run: .ci/kernel
    timed: true

  - name: demo-packages
    tier: heavy
    help: under systemd, install the .deb, join, reboot, upgrade during a transfer, replace the last release, and purge; root, Debian
    about: meshd packaging/... lab/demo/packages
    needs: ip nft lintian
    builds: bin/tools/meshd-released
    run: |
      rm -rf bin/lab/packages
      make dist DIST_PLATFORMS="$native" VERSION=0.0.1 DIST=bin/lab/packages/1
      make dist DIST_PLATFORMS="$native" VERSION=0.0.2 DIST=bin/lab/packages/2
      lintian --fail-on error bin/lab/packages/2/*.deb
      go run ./lab/demo/packages -old bin/lab/packages/1 -new bin/lab/packages/2 -released bin/tools/meshd-released
    timed: true

  - name: timing-tests
    tier: heavy
    help: the budgets of the unit and integration tests alone; root, an idle machine
    about: ... .ci/tagged
    builds: deps bin/meshd
    run: PLANETMESH_TIMING=1 MESHD=$meshd .ci/tagged --timed integration -p 1 -parallel 1 -v -timeout 60m
    timed: true

  - name: e2e-embed
    tier: heavy
    help: nettest, gRPC and raft on the sockets of the Go library, PostgreSQL in a LAN, and three libraries under meshtest; root, three minutes
    about: lab/embedtest/... examples/studies/cities.json
    needs: ip nft pg_createcluster setpriv
    run: |
      cd lab/embedtest
      netns_test -count=1 . ./grpcexample ./raftexample
      go test -vet=off -c -o "$root/bin/lab/ended" ./ended
      "$root/.ci/netadmin" "$root/bin/lab/ended"

  - name: e2e-released
    tier: heavy
    help: rolling upgrade of a mesh from the last release under traffic, and the stored data of every release; root, minutes
    about: meshd kubeinit testbed/... lab/meshlab .ci/release
    needs: wg wireguard-go
    builds: deps bin/meshd bin/tools/meshd-released
    run: |
      MESHD=$meshd MESHD_RELEASED=$root/bin/tools/meshd-released \
        netns_test -tags 'integration released' -count=1 -v -run '^TestReleased|^TestUpgrade' ./lab/meshlab | tee bin/upgrade.log
      go_test -count=1 -run '^TestStored|OfEveryRelease|OfARelease' $(packages_with 'TestStored\|TestStateOfEveryRelease')
      grep ^upgrade: bin/upgrade.log
    timed: true

  - name: e2e-consortium
    tier: heavy
    help: three organisations change signers, sites and rules through their files; root, minutes
    about: meshd lab/demo/consortium
    needs: git ip nft
    builds: bin/meshd bin/tools/meshd-released
    run: go run ./lab/demo/consortium -meshd bin/meshd -released bin/tools/meshd-released

  - name: robustness
    tier: heavy
    help: real meshes against a model of who reaches whom, for SEEDS (50) seeds from SEED (random) on (MESHD=); root
    about: meshd lab/robustness/...
    needs: ip nft openvpn squid
    builds: bin/tools/meshd-released
    run: |
      [[ ${MESHD:-} ]] || make bin/meshd
      netns_run ./lab/robustness -meshd "${MESHD:-bin/meshd}" -seeds "${SEEDS:-50}" -seed "${SEED:-0}" "$@"
    timed: true
    shard: 2

  - name: experiment-blocks
    tier: heavy
    help: block gossip over recorded latencies, on a real mesh and simulated, into the manual's blocks.svg; root, two minutes
    about: meshd lab/demo/blocks examples/planets/...
    needs: ip nft
    builds: bin/meshd
    run: MESHD=$meshd netns_test -tags crowd -count=1 -v -run OnTheMesh ./lab/demo/blocks -args -plot "$docs/blocks.svg"

  # ---- OpenVPN

  - name: demo-vyos
    tier: heavy
    help: a VyOS router joins over OpenVPN and fails over between two gateways; root or user namespaces
    about: meshd lab/demo/vyos
    needs: ip ping nft openvpn
    builds: bin/meshd
    run: netns_run ./lab/demo/vyos -meshd bin/meshd

  - name: openvpn
    tier: heavy
    help: interoperability with the distribution's openvpn; root, minutes
    about: overlay/openvpn/... .ci/tagged
    builds: deps
    run: .ci/tagged openvpn -timeout 30m

  - name: e2e-openvpn-versions
    tier: heavy
    help: interoperability with openvpn 2.5 and 2.7, into INTEROP_LOG; root, apt
    about: overlay/openvpn/... .ci/tagged
    builds: deps
    run: OPENVPN_TABLE=$interop_log .ci/tagged openvpnversions -timeout 30m

  - name: soak-openvpn
    tier: heavy
    help: OpenVPN under loss and reordering, BYTES (1 GiB) per mode; root, minutes
    about: overlay/openvpn
    builds: deps
    run: netns_test -tags soak -count=1 -v -timeout 60m -run '^TestSoak$' ./overlay/openvpn -args -soak.bytes "${BYTES:-1073741824}"
    shard: 2

  - name: e2e-migrate
    tier: heavy
    help: meshd replaces two hubs by the commands of the migration guides (PART=tunnels or server); root, apt
    about: meshd lab/demo/tutorials docs/migrate-from-openvpn.md docs/migrate-tunnels.md
    needs: dig dnsmasq ip make-cadir nft openvpn wg wireguard-go
    builds: bin/meshd
    run: netns_run ./lab/demo/tutorials -migrate bin/meshd -only "${PART:-}"

  - name: e2e-openvpn-alike
    tier: heavy
    help: meshd behaves like the distribution's OpenVPN for SERVERS (40) generated servers from SEED (1) on; root, minutes
    about: meshd lab/demo/alike docs/migrate-from-openvpn.md
    needs: ip make-cadir nft openvpn
    builds: bin/meshd
    run: netns_run ./lab/demo/alike -meshd bin/meshd -servers "${SERVERS:-40}" -seed "${SEED:-1}"

  # ---- Outside programs

  - name: e2e-monitoring
    tier: heavy
    help: Prometheus scrapes a mesh, promtool fires each alert, Chromium shows the status page (SCREENSHOTS=DIR); root, minutes
    about: meshd meshd/internal/monitor examples/...
    needs: chromium ip keepalived nft openvpn prometheus promtool
    builds: bin/meshd
    run: |
      MESHD=$meshd SCREENSHOTS=${SCREENSHOTS:+$(realpath -m "$SCREENSHOTS")} \
        netns_test -tags 'integration monitoring' -count=1 -v -timeout 30m ./meshd/internal/monitor

  - name: site
    tier: manual
    help: build the manual as a site with search, in bin/site
    needs: mkdocs npm
    run: |
      install -D -m 644 -t bin/tools/site packaging/site/package{,-lock}.json
      npm ci --prefix bin/tools/site --ignore-scripts --no-audit --no-fund --loglevel error
      PYTHONDONTWRITEBYTECODE=1 mkdocs build --config-file packaging/site/mkdocs.yml
      echo "to read the site: python3 -m http.server --bind 127.0.0.1 --directory bin/site"

  - name: e2e-site
    tier: heavy
    help: Chromium searches the manual's site, follows every link, draws the diagrams, and opens a report; root or user namespaces
    about: docs/... packaging/site/... lab/sitetest/... lab/browser testbed/plugin/results
    needs: chromium ip nft
    builds: site
    run: netns_test -tags site -count=1 "$@" ./lab/sitetest

  # The demo prints faster than a person reads, so the recording shows its output line by line.
  - name: record-demo
    tier: manual
    help: record make demo as the animation of the README; root or user namespaces
    needs: ip ping nft termtosvg
    builds: bin/meshd
    run: |
      { echo '$ make demo' && netns_run ./lab/demo/three-sites -meshd bin/meshd; } | tee bin/demo.txt
      python3 packaging/site/asciicast.py <bin/demo.txt >bin/demo.cast
      termtosvg render bin/demo.cast "$docs/demo.svg" --template window_frame --loop-delay 5000

  # systemd-resolved is unpacked and not installed: its package would take over this machine's /etc/resolv.conf.
  - name: e2e-dns
    tier: heavy
    help: the recipes of the page on DNS with the real dig, dnsmasq, Unbound and systemd-resolved; root, Debian
    about: meshd lab/meshlab docs/dns.md
    needs: curl dbus-daemon dig dnsmasq ip nft systemd-analyze unbound
    run: |
      resolved=$root/bin/lab/resolved
      rm -rf "$resolved"
      mkdir -p "$resolved"
      (
        cd "$resolved"
        apt-get download systemd-resolved="$(dpkg-query -Wf '${Version}' systemd)"
        dpkg-deb -x ./*.deb .
        [[ -e lib ]] || ln -s usr/lib lib
      )
      RESOLVED_ROOT=$resolved PATH=$resolved/usr/bin:$PATH \
        netns_test -tags 'integration dns' -count=1 -v -run RealResolvers ./lab/meshlab

  - name: e2e-office
    tier: heavy
    help: a gateway pair, an exit node and Active Directory, with the real Samba, systemd-networkd and firewalld; root, Debian, minutes
    about: meshd lab/demo/office
    needs: curl dbus-daemon dig dnsmasq firewall-cmd ip keepalived kinit networkctl nft nsupdate ping samba smbclient
    builds: bin/meshd
    run: go run ./lab/demo/office -meshd bin/meshd

  - name: e2e-ansible
    tier: heavy
    help: the playbook of examples/ansible changes nothing in its second run; root, Debian, a minute
    about: meshd examples/ansible/...
    needs: ansible-playbook ip nft ping
    builds: bin/meshd
    run: examples/ansible/test.sh bin/meshd

  - name: e2e-routing
    tier: heavy
    help: the OSPF and BGP recipes of the page on routing with the real FRR and BIRD; root, Debian, minutes
    about: meshd lab/meshlab docs/routing.md
    needs: bird ip nft ping vtysh
    run: go test -tags 'integration routing' -count=1 -v -timeout 30m -run RealRoutingDaemons ./lab/meshlab

  - name: e2e-migrate-routers
    tier: heavy
    help: three routers with the real OpenVPN and FRR move to meshd and back, by the commands of their guide; root, Debian, minutes
    about: meshd overlay/openvpn lab/meshlab docs/migrate-routers.md
    needs: ip nft openssl openvpn vtysh
    run: |
      mkdir -p bin
      go test -tags 'integration routing' -count=1 -v -timeout 60m -parallel 8 -run TestRouters ./lab/meshlab | tee bin/routers.log
      grep '^routers:' bin/routers.log

  - name: firewalls
    tier: heavy
    help: the suggested ufw and firewalld commands, against the real programs; root
    about: overlay/internal/host/fw kubeinit/internal/operations/preflight
    needs: gcc ip iptables nft ufw firewall-cmd dbus-daemon
    run: |
      netns_test -tags 'integration firewalls' -count=1 -v -run '^TestCuresForPrograms$' ./overlay/internal/host/fw
      netns_test -tags 'integration firewalls' -count=1 -v -timeout 30m -run 'RealFirewalls$' ./kubeinit/internal/operations/preflight

  - name: packages
    tier: heavy
    help: kubeinit against real apt, dnf, registry and containerd, in a scratch root on loopback; root, Debian
    about: kubeinit/internal/operations/cluster kubeinit/internal/command
    needs: ip gpg apt-ftparchive dnf rpmbuild createrepo_c docker-registry containerd
    run: |
      go test -tags 'integration packages' -count=1 -v -timeout 30m -run '^TestReal' \
        ./kubeinit/internal/operations/cluster ./kubeinit/internal/command

  - name: ciphers
    tier: heavy
    help: each implementation of ChaCha20-Poly1305 against x/crypto, on x86 and ARMv7 CPUs under qemu-user; a minute
    about: overlay/internal/datapath/chachapoly/...
    needs: qemu-arm-static
    run: go test -tags 'integration qemu' -count=1 -v -run OnEmulatedCPUs ./overlay/internal/datapath/chachapoly
    shard: 2

  - name: e2e-routers
    tier: heavy
    help: the image with podman as on VyOS, and each Linux architecture under qemu-user (ARCHES=mips); root, amd64, minutes
    about: meshd packaging/... lab/demo/routers
    needs: ip nft podman qemu-mips-static runc
    run: |
      platforms=${DIST_PLATFORMS:-linux/amd64 linux/arm64 linux/arm linux/mips linux/mipsle linux/riscv64}
      arches=${ARCHES:-$(printf '%s\n' $platforms | sed -n 's|^linux/||p')}
      rm -rf bin/lab/routers
      make dist-meshd DIST_PLATFORMS="$(printf 'linux/%s ' amd64 $arches)" DIST=bin/lab/routers
      go run ./lab/demo/routers -meshd "bin/dist/${native/\//-}/meshd" -dist bin/lab/routers vyos $arches
    shard: 2

  # ---- Repetition, fuzzing and simulators

  - name: race
    tier: heavy
    help: all tests without a build tag, with the race detector; minutes
    about: ...
    needs: gcc
    run: |
      use_race_detector
      less_gc go test -race -vet=off -timeout 40m ./...
    shard: 2

  - name: flakes
    tier: heavy
    help: repeat the tests that use real sockets, processes or time RUNS (30) times beside busy loops (PACKAGES=./overlay/...)
    about: ...
    run: less_gc go run ./lab/flakes -runs "${RUNS:-30}" "$@" ${PACKAGES:-./... ./testbed/agent/...}
    shard: 2

  - name: flakes-integration
    tier: heavy
    help: repeat the integration tests RUNS (3) times beside busy loops (PACKAGES=./overlay/...); root
    about: ...
    builds: deps bin/meshd
    run: MESHD=$meshd go run ./lab/flakes -tags integration -exec "$root/.ci/netadmin" -runs "${RUNS:-3}" "$@" ${PACKAGES:-./...}

  - name: e2e
    tier: heavy
    help: end-to-end tests of meshd in network namespaces, three times each; root, minutes
    about: meshd lab/meshlab
    builds: deps bin/meshd
    run: MESHD=$meshd netns_test -tags integration -parallel 8 -count=3 -timeout 30m ./lab/meshlab
    coveredBy: flakes-integration

  - name: fuzz
    tier: heavy
    help: every fuzz target for FUZZTIME (10s), with a table of results (FUZZPART=3/7 takes every seventh target from the third on)
    about: ... .ci/fuzz
    run: .ci/fuzz "${FUZZTIME:-10s}" ${LOGS:+"$LOGS"}
    shard: 2

  - name: model
    tier: heavy
    help: spin checks the succession of an organisation's signers, and finds three seeded mistakes; a minute
    about: lab/model/...
    needs: gcc spin
    run: lab/model/check.sh
    shard: 2

  - name: sim
    tier: heavy
    help: the simulator with SEEDS (50) fault schedules from SEED (random) on, and GATEWAYS (30) gateways
    about: lab/sim/...
    run: go run ./lab/sim -seeds "${SEEDS:-50}" -seed "${SEED:-0}" -gateways "${GATEWAYS:-30}"
    shard: 2

  - name: sim-recovery
    tier: heavy
    help: sites reconnect within 30 s after each of SEEDS (1000) random histories of faults, from SEED (random) on; five minutes
    about: lab/sim/...
    run: go run ./lab/sim -recovery -seeds "${SEEDS:-1000}" -seed "${SEED:-0}" -shrink 10s "$@"
    shard: 2

  - name: sim-trust
    tier: heavy
    help: the membership simulator, with years of commands and faults for SEEDS (50) seeds from SEED (random) on
    about: lab/sim/trust/...
    run: go run ./lab/sim/trust -seeds "${SEEDS:-50}" -seed "${SEED:-0}"
    shard: 2

  - name: sim-trust-defects
    tier: heavy
    help: the membership simulator finds each of the defects that are put back into its build; minutes
    about: lab/sim/trust/...
    run: go run ./lab/sim/trust -defects -seeds 200 -seed "${SEED:-0}" -shrink 30s
    shard: 2

  - name: sim-idle
    tier: heavy
    help: idle traffic and failure detection time of 400 simulated gateways; five minutes
    about: overlay/overlaytest lab/demo/whole-planet
    run: |
      go test -tags crowd -count=1 -v -run SmallPlanet ./lab/demo/whole-planet
      go test -tags crowd -count=1 -v -timeout 60m -run LargeMeshIsQuiet ./overlay/overlaytest
      go test -tags crowd -count=1 -v -run LargeMeshIsQuiet ./overlay/overlaytest -gateways 100 -hidden 25
    shard: 2

  - name: sim-removal
    tier: manual
    help: how fast a revocation reaches 100 simulated gateways, in MESHES (100) meshes; half an hour
    run: go test -tags crowd -count=1 -v -timeout 120m -run RemovalReaches ./overlay/core -seeds "${MESHES:-100}"

  - {name: "sim-removal,MESHES=10", tier: heavy, shard: 2, about: overlay}

  # ---- The test bed

  - name: demo-experiment
    tier: heavy
    help: run an experiment on this machine, and replay its archive; user namespaces, an idle machine
    about: kubeinit/kubectl-planet lab/demo/experiment examples/experiments/... examples/planets/...
    builds: bin/kubectl-planet
    run: go run ./lab/demo/experiment
    shard: 3

  - name: e2e-live
    tier: heavy
    help: a shell, a log, a forwarded port, events and a capture in a live experiment; user namespaces
    about: kubeinit/kubectl-planet lab/demo/experiment
    needs: busybox ping tshark
    builds: bin/kubectl-planet
    run: go run ./lab/demo/experiment -live
    shard: 3

  - name: demo-testbed
    tier: heavy
    help: an owner lends a server, two tenants run experiments at once, an archive is repeated; root, an idle machine, 8 minutes
    about: kubeinit kubeinit/kubectl-planet kubeinit/planet-agent lab/demo/testbed examples/experiments/...
    needs: ip nft
    builds: native
    run: go run ./lab/demo/testbed
    timed: true
    shard: 3

  - name: e2e-testbed
    tier: heavy
    help: Planets on a real cluster, with Services, partitions, target delays and a killed agent; root, six minutes
    about: kubeinit/kubectl-planet kubeinit/planet-agent lab/demo/testbed lab/testbedtest examples/experiments/...
    needs: ip nft
    builds: native
    run: on_testbed
    shard: 3

  - name: e2e-studies
    tier: heavy
    help: etcd, a file server and Serf against predictions, and sabotaged runs, on both back ends (TESTFLAGS='-only REGEXP'); root, an idle machine, 55 minutes
    about: kubeinit/kubectl-planet kubeinit/planet-agent lab/demo/testbed lab/demo/studies examples/studies/...
    needs: busybox etcd ip nft serf
    builds: native
    run: |
      local_studies "$@"
      bin/lab/testbed -exec "$root/bin/lab/studies" "$@"
    shard: 3

  - name: e2e-testbed-studies
    tier: manual
    help: e2e-studies and e2e-testbed on one cluster; root, an idle machine, an hour
    combines: e2e-testbed e2e-studies
    needs: busybox etcd ip nft serf
    builds: native
    run: |
      go test -c -tags e2ekube -o bin/lab/ ./lab/testbedtest
      local_studies
      bin/lab/testbed -exec sh -c 'bin/lab/studies && cd lab/testbedtest && exec "$0" -test.v -test.timeout 40m' \
        "$root/bin/lab/testbedtest.test"

  - name: e2e-kubelab
    tier: heavy
    help: plain kubeadm, with the Kubernetes lab itself, kubectl planet install, local images and a replay (KUBE_VERSION=1.37); root
    about: kubeinit/kubectl-planet kubeinit/planet-agent lab/kubelab/...
    needs: ip nft openvpn
    builds: bin/meshd bin/kubectl-planet bin/planet-agent
    run: MESHD=$meshd go test -tags e2ekube -count=1 -v -timeout 40m "$@" ./lab/kubelab
    shard: 3

  # ---- Clusters. kubeinit imports no code of the mesh, so only the suites that test the mesh are about meshd.

  - name: demo-kube
    tier: heavy
    help: kubeinit builds a cluster across three sites (ENDPOINT=haproxy, SITE30=openvpn); root, 5 minutes, 30 the first time
    about: kubeinit lab/demo/kube
    needs: ip nft
    builds: bin/meshd bin/kubeinit
    run: |
      [[ ${SITE30:-} != openvpn ]] || .ci/deps openvpn
      go run ./lab/demo/kube -endpoint "${ENDPOINT:-proxy}" -site30 "${SITE30:-meshd}"
    coveredBy: e2e-kube,PART=reference
    shard: 3

  - name: e2e-tutorials
    tier: heavy
    help: the commands on the pages of the four tutorials, from the files of make dist (TESTFLAGS='-only mesh'); root, Debian
    about: >
      meshd kubeinit kubeinit/kubectl-planet kubeinit/planet-agent packaging/... lab/demo/tutorials
      docs/tutorial.md docs/kubernetes/... docs/testbed/...
    needs: busybox gpg ip nft ping
    run: |
      rm -rf bin/lab/tutorials
      make dist DIST_PLATFORMS="$native" DIST=bin/lab/tutorials
      go run ./lab/demo/tutorials -dist bin/lab/tutorials "$@"
    shard: 3

  - name: e2e-vm
    tier: heavy
    help: a control plane on Debian 13's kernel in QEMU, with cgroup v2, AppArmor and a reboot (KUBE_VERSION=1.34); root, an idle machine, 40 minutes
    about: kubeinit lab/demo/vm .ci/guest .ci/guest-kernel
    needs: gpg ip modprobe nft qemu-system-x86_64
    builds: bin/meshd bin/kubeinit
    run: go run ./lab/demo/vm "$@"
    shard: 3

  # A part is the tests whose names begin with the part's name: TestInstall... for install. The part "other" is all the rest.
  # The parts apt and upgrade build further versions of Kubernetes.
  - name: e2e-kube
    tier: manual
    help: kubeinit on real clusters (PART=install, KUBE_RUN=TEST/SCENARIO, KUBE_VERSION=1.37 for a short run); root, hours
    needs: busybox cpio gpg ip modprobe nft openvpn qemu-system-x86_64
    builds: native
    run: |
      parts='install|operations|options|recovery|reference|network|check|apt|upgrade'
      if [[ ! ${PART:-} =~ ^($parts|other|)$ ]]; then
        echo "PART must be one of: $parts|other" >&2
        exit 2
      elif [[ ${KUBE_RUN:-} ]]; then
        tests=(-run "$KUBE_RUN")
      elif [[ ${PART:-} == other ]]; then
        tests=(-skip "(?i)^Test($parts)")
      elif [[ ${PART:-} || ${KUBE_VERSION:-1.34} == 1.34* ]]; then
        tests=(-run "(?i)^Test${PART:-}")
      else
        tests=(-run TestOperations/PodsRunOnThisVersion)
      fi
      export KUBE_FAULTS=${KUBE_FAULTS-$root/bin/injected-faults.md}
      go test -tags e2ekube -count=1 -p 1 -v -timeout 360m "${tests[@]}" \
        ./kubeinit/internal/e2etest ./kubeinit/internal/node/isolation ./kubeinit/internal/config/podnet ./kubeinit/internal/operations/steps |
        tee bin/e2e-kube.log
      sed -n /^exposure:/p bin/e2e-kube.log

  - {name: "e2e-kube,PART=install", tier: heavy, shard: 3, about: kubeinit/...}
  - {name: "e2e-kube,PART=options", tier: heavy, shard: 3, about: kubeinit/...}
  - {name: "e2e-kube,PART=reference", tier: heavy, shard: 3, about: kubeinit/... lab/demo/kube/inventory.yaml, timed: true}
  - {name: "e2e-kube,PART=network", tier: heavy, shard: 3, about: kubeinit/... meshd}
  - {name: "e2e-kube,PART=check", tier: heavy, shard: 3, about: kubeinit/...}
  - {name: "e2e-kube,PART=other", tier: heavy, shard: 3, about: kubeinit/...}
  - {name: "e2e-kube,PART=operations", tier: heavy, shard: 4, about: kubeinit/...}
  - {name: "e2e-kube,PART=recovery", tier: heavy, shard: 4, about: kubeinit/...}
  - {name: "e2e-kube,PART=apt", tier: heavy, shard: 4, about: kubeinit/...}
  - {name: "e2e-kube,PART=upgrade", tier: heavy, shard: 4, about: kubeinit/...}

  - name: demo-disaster
    tier: heavy
    help: a cluster survives administrators' changes and the loss of its control plane (BUILT_BY=kubeinit of the last release); root
    about: kubeinit lab/demo/disaster
    needs: ip nft
    builds: bin/meshd bin/kubeinit
    run: go run ./lab/demo/disaster -built-by "${BUILT_BY:-}"
    shard: 4

  - name: e2e-second-year
    tier: heavy
    help: failover, renewal, backups and injected faults on the laboratory's second profile; root, 70 minutes
    about: kubeinit lab/demo/secondyear .ci/guest .ci/guest-kernel
    needs: busybox cpio ip modprobe nft qemu-system-x86_64 script
    builds: bin/meshd bin/kubeinit
    run: go run ./lab/demo/secondyear "$@"
    shard: 4

  - name: conformance
    tier: heavy
    help: Kubernetes' conformance tests on three sites (TESTFLAGS=-network for only sig-network); root, 40 minutes
    about: kubeinit lab/demo/conformance
    needs: ip nft openvpn
    builds: bin/meshd bin/kubeinit
    run: go run ./lab/demo/conformance "$@"
    shard: 4

  # ---- Further tools

  - name: tests
    tier: manual
    help: the suites test-long, test-agent and race-short
    run: make test-long test-agent race-short

  - name: cover
    tier: manual
    help: statement coverage, with the profile in cover.out
    run: |
      go_test -coverprofile=cover.out ./...
      go tool cover -func=cover.out | tail -n 1

  - name: vulncheck
    tier: manual
    help: known vulnerabilities in the code that the shipped programs call; needs the internet
    run: for module in . kubeinit/planet-agent; do go -C $module run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...; done

  - name: lint-workflows
    tier: manual
    help: check .github/workflows with actionlint
    run: go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

  - name: record-state
    tier: manual
    help: record the state directories of this tree's meshd, or that of RELEASE, for the tests of stored data; root, two minutes
    needs: ip nft openssl openvpn ping
    builds: bin/meshd
    run: |
      if [[ ${RELEASE:-} ]]; then
        .ci/release meshd "$RELEASE" bin/tools/meshd-recorded
        set -- -release "$RELEASE" -meshd bin/tools/meshd-recorded
      fi
      netns_run ./lab/recordstate -meshd bin/meshd "$@"

  - name: limits
    tier: manual
    help: write the manual's table of size limits from the constants
    run: WRITE_LIMITS=1 go test -count=1 -run ManualHasTheSizeLimits ./overlay/core

  # ---- Measurements. Most rewrite a table in docs/dev/benchmarks.md; DOCS=DIR names a copy to write to.
  # They are no promise to users: see docs/dev/conventions.md.

  - name: bench
    tier: manual
    help: throughput, CPU time and latency compared with other tunnels and the last release (SECTIONS=lan,cpu,hub,idle,bloated,long,cores,mesh; EARLIER=another meshd); root, 80 minutes
    builds: deps
    run: |
      options=(-earlier "${EARLIER:-}")
      if [[ ! ${EARLIER:-} ]]; then
        make bin/tools/meshd-released
        options=(-earlier bin/tools/meshd-released -out "$benchmarks")
      fi
      netns_run ./lab/bench ${SECTIONS:+-sections "$SECTIONS"} "${options[@]}"

  - name: bench-openvpn
    tier: manual
    help: our OpenVPN endpoint and server compared with OpenVPN (SECTIONS=lan,server); root, minutes
    builds: deps
    run: netns_run ./lab/bench -out "$benchmarks" -suite endpoint ${SECTIONS:+-sections "$SECTIONS"}

  - name: bench-embed
    tier: manual
    help: the Go library compared with wireguard-go's netstack and tsnet; root, six minutes once they are built
    needs: ip nft
    run: |
      stripped=(build -buildvcs=false '-ldflags=-s -w' -o)
      less_gc go "${stripped[@]}" bin/tools/embed/ ./lab/bench/embed/planetmesh
      less_gc go -C lab/bench/embed/rivals "${stripped[@]}" "$root/bin/tools/embed/" ./...
      less_gc go -C lab/bench/embed/rivals "${stripped[@]}" "$root/bin/tools/embed/tsnet-control" -tags control ./tsnet
      netns_run ./lab/bench/embed -doc "$benchmarks"

  - name: bench-commands
    tier: manual
    help: time of each command, route and library call, and its growth with the size of the input (ITERATIONS=1); root, minutes
    needs: ip nft unshare
    run: |
      output=$(mktemp)
      trap 'rm -f "$output"' EXIT
      # With GOGC set, meshd run leaves the garbage collector of the process alone.
      GOGC=100 go test -vet=off -p 1 -exec "$root/.ci/netadmin unshare --net" -timeout 30m -run '^$' \
        -bench '^Benchmark(Meshd|Meshnet|Kubeinit|Runs)$' -benchtime "${ITERATIONS:-1}x" \
        ./meshd/internal/command ./overlay/meshnet ./kubeinit/internal/operations/status ./testbed/plugin/results | tee "$output"
      go run ./lab/bench/commands -out "$benchmarks" <"$output"

  - name: bench-crowd
    tier: manual
    help: memory and CPU time of a meshd with 1,000 idle peers; root, four minutes
    needs: ip nft
    builds: bin/meshd
    run: MESHD=$meshd netns_test -tags crowd -run '^$' -bench Crowd -benchtime 1x -timeout 20m ./overlay/core

  - name: bench-testbed
    tier: manual
    help: cost of 5 to 200 local pods (LOCAL=1 for only that), accuracy of rates and of a Planet, agreement of both back ends; root, an idle machine, 30 minutes
    builds: bin/kubectl-planet
    run: |
      go run ./lab/demo/experiment -pods '5 20 50 100 200'
      [[ ! ${LOCAL:-} ]] || exit 0
      .ci/deps ip nft
      make native
      netns_test -tags integration -run '^$' -bench HostRate -benchtime 1x ./testbed/podshaper
      on_testbed -run '^$' -bench . -benchtime 1x
      make e2e-studies TESTFLAGS="-only 'etcd|transfer|gossip'"

  # go test would print a line of its own after the summary.
  - name: bench-fleet
    tier: manual
    help: LEAVES (2000) simulated leaves behind NATs call ten replicas, while replicas and gateways are killed; 13 CPU minutes
    run: |
      options=(-doc "$benchmarks")
      [[ ! ${LEAVES:-} ]] || options=(-leaves "$LEAVES")
      go test -c -tags crowd -o bin/tools/fleet.test ./lab/bench/fleet
      bin/tools/fleet.test -test.v -test.run VirtualFleet "${options[@]}"

  - name: bench-fleet-real
    tier: manual
    help: bench-fleet in real time, with 200 leaves behind one NAT in network namespaces; root, three minutes
    needs: ip nft
    run: |
      go test -c -tags crowd -o bin/tools/fleet.test ./lab/bench/fleet
      .ci/netadmin bin/tools/fleet.test -test.v -test.run RealFleet -leaves 200 -doc "$benchmarks"

  - name: bench-kube
    tier: manual
    help: kubeinit compared with a script of kubeadm commands (EARLIER=another kubeinit); root, 15 minutes
    needs: ip nft
    builds: bin/meshd bin/kubeinit
    run: |
      options=(-doc "$benchmarks")
      [[ ! ${EARLIER:-} ]] || options=(-earlier "$EARLIER")
      go run ./lab/bench/kube "${options[@]}"

  - name: nat-table
    tier: manual
    help: NAT traversal for every pair of NAT types; root, minutes
    needs: ip keepalived nft tayga
    builds: bin/meshd
    run: netns_run ./lab/bench/paths -meshd bin/meshd -doc "$benchmarks" nat-table

  - name: bench-failover
    tier: manual
    help: failover time of relay, gateway, LAN and uplink, 100 times each; root, an idle machine
    needs: ip keepalived nft tayga
    builds: bin/meshd
    run: netns_run ./lab/bench/paths -meshd bin/meshd -doc "$benchmarks" -beside 12 bench-failover

  - name: openvpn-table
    tier: manual
    help: the suite openvpn, with its results into INTEROP_LOG; root, minutes
    builds: deps
    run: OPENVPN_TABLE=$interop_log .ci/tagged openvpn -timeout 30m

  - name: sim-real
    tier: manual
    help: twelve real gateways compared with the simulator's model of them; root, 20 minutes
    needs: ip ping nft
    builds: bin/meshd
    run: netns_run ./lab/sim/real -doc "$benchmarks"

  - name: experiment
    tier: manual
    help: start time of COUNTS containers at DELAYS in a real cluster, RUNS times, into OUT; root, 45 minutes
    needs: ip nft
    builds: bin/meshd bin/kubeinit
    run: |
      manifest=${MANIFEST:-lab/experiment/deployment.yaml}
      go run ./lab/experiment -runs "${RUNS:-5}" -counts "${COUNTS:-4,20,100}" -delays "${DELAYS:-100ms,300ms,500ms}" \
        -manifest "${manifest/#examples\/experiment/lab/experiment}" -out "${OUT:-results}"

  - name: planet
    tier: manual
    help: simulate meshes of SIZES gateways with real-world latencies, into OUT (TESTFLAGS='-limited -start'); the largest size needs an hour and 18 GiB, with GOMEMLIMIT=17300MiB
    run: |
      out=$(realpath -m "${OUT:-results}")
      for size in ${SIZES:-50 100 200 400 717 1353}; do
        GOGC=${GOGC:-200} go -C lab/demo/whole-planet test -tags crowd -run Growth -timeout 0 -gateways "$size" -out "$out" "$@"
      done
