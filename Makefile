# `make` runs what CI runs and needs no privileges; `make test` is everything and wants root; `make help` lists the rest.

SHELL       := bash
.SHELLFLAGS := -euo pipefail -c
FUZZTIME    ?= 10s

# What --version prints. The number is in internal/version; VERSION= replaces it. Without git, pass COMMIT= and DATE=.
VERSION ?=
COMMIT  ?= $(shell git describe --always --dirty --abbrev=40 --exclude='*' 2>/dev/null)
DATE    ?= $(shell git show -s --format=%cI HEAD 2>/dev/null)

# Static and reproducible: no C, no paths, no build ID; the revision comes from above instead of the go command.
MODULE   := github.com/planetmesh/planetmesh
STAMP    := -X $(MODULE)/internal/version.linkedVersion=$(VERSION) -X $(MODULE)/internal/version.linkedCommit=$(COMMIT) -X $(MODULE)/internal/version.linkedDate=$(DATE)
STATIC   := CGO_ENABLED=0 go build -trimpath -buildvcs=false
COMMANDS := $(addprefix ./,$(wildcard meshd kubeinit))
PLATFORMS := linux/arm64 darwin/arm64 windows/amd64
LINTER   := bin/tools/golangci-lint

.NOTPARALLEL: # two of these at once slow each other down
.PHONY: check computed help build test tests unit race lint tidy-check cross released integration e2e e2e-released firewalls kernel openvpn openvpn-table e2e-openvpn-versions bench bench-openvpn bench-engine soak-openvpn sim sim-ci sim-idle sim-report sim-real fuzz cover nat-table bench-failover bench-relay bench-rollover bench-policy sim-removal planet bench-crowd bench-impair bench-netem bench-replay experiment experiment-blocks demo-planet demo-trust demo demo-nat demo-kernel demo-vyos demo-kube e2e-kube bench-kube e2e-kubelab deps clean

check: build tests lint cross released tidy-check sim-ci ## what CI runs without privileges (the default)

help: ## this list
	@awk -F ':.*## ' '/^[a-z0-9-]+:.*## / { printf "make %-12s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

# What mostly waits runs beside what computes. Both need the packages under the race detector, and two go commands at
# once would compile them twice. Compiler, linter and meshes in virtual time make much garbage: GOGC trades memory for time.
# With -trimpath and without C, all that runs without the race detector shares what make build has compiled.
test: export GOGC ?= 300
test: export GOFLAGS += -trimpath
test: deps build ## everything that CI runs; as root, because of the network namespaces
	go build -race ./...
	.ci/beside '$(MAKE) --no-print-directory integration' '$(MAKE) --no-print-directory computed'

computed: tests lint cross released tidy-check sim-ci

build: ## static, reproducible meshd and kubeinit in bin/
	$(STATIC) -ldflags '-buildid= $(STAMP)' -o bin/ $(COMMANDS)

unit: ## tests beside the code, quickly
	go test ./...

tests: ## every one of them once, most under the race detector
	.ci/unit

# One processor a test: with Go 1.26.8 the race detector can die in a testing/synctest bubble whose timers fire on two at
# once. It finds the same races, for it compares what is ordered before what.
race: ## all of them under the race detector; minutes longer
	go test -race -cpu 1 ./...

lint: $(LINTER) ## gofmt, vet, staticcheck and the rest of .golangci.yml
	CGO_ENABLED=0 $(LINTER) run

# With -trimpath it shares what make build has compiled; the other flags, here and in cross, save the compiler work.
$(LINTER): internal/tools/go.mod internal/tools/go.sum
	CGO_ENABLED=0 go -C internal/tools build -trimpath -ldflags=-s -gcflags='github.com/...=-l -dwarf=false' -o ../../$@ github.com/golangci/golangci-lint/v2/cmd/golangci-lint && touch $@

tidy-check: ## go.mod and go.sum say what the code needs
	go mod tidy -diff

cross: ## overlay and examples/embed for the other platforms
	for p in $(PLATFORMS); do echo "cross: $$p" && CGO_ENABLED=0 GOOS=$${p%/*} GOARCH=$${p#*/} go build -trimpath -gcflags='all=-N -l -dwarf=false' ./overlay/... ./examples/embed; done

released: ## what others wrote against the released API still compiles; flags and commands have tests of their own
	.ci/released

integration: ## tests in network namespaces; fails without CAP_NET_ADMIN
	.ci/netadmin .ci/tagged integration -race -parallel 4 -timeout 10m

e2e: deps ## built binaries in whole worlds, each test three times; root, minutes
	.ci/netadmin go test -tags integration -count=3 -timeout 30m ./internal/lab/meshlab

e2e-released: deps build ## a mesh of the released meshd is upgraded gateway by gateway, and uses what is new; root, a minute
	rm -rf bin/released && mkdir bin/released && git archive 6cc756b | tar -x -C bin/released && $(subst go build,go -C bin/released build,$(STATIC)) -o ../tools/meshd-released ./meshd && rm -r bin/released
	MESHD=$(CURDIR)/bin/meshd MESHD_RELEASED=$(CURDIR)/bin/tools/meshd-released .ci/netadmin go test -tags released -count=1 -v -run Released ./internal/lab/meshlab

firewalls: ## what we say to type for ufw and firewalld, with the real ones in namespaces; root
	.ci/deps gcc ip iptables nft ufw firewall-cmd dbus-daemon && .ci/netadmin go test -tags 'integration firewalls' -count=1 -v -run '^TestCuresForPrograms$$' ./overlay/internal/fw

kernel: ## the kernel's WireGuard as data path, on the distribution's kernel in QEMU; root, minutes
	.ci/kernel

openvpn: deps ## overlay/openvpn against the distribution's real openvpn; root, minutes
	.ci/netadmin .ci/tagged openvpn -timeout 30m

openvpn-table: deps ## the same, and its results into overlay/openvpn/testdata/interop-log.md
	OPENVPN_TABLE=$(CURDIR)/overlay/openvpn/testdata/interop-log.md .ci/netadmin .ci/tagged openvpn -timeout 30m

e2e-openvpn-versions: deps ## overlay/openvpn against openvpn 2.5 and 2.7 from the distribution's other suites, into the same table; root, apt
	OPENVPN_TABLE=$(CURDIR)/overlay/openvpn/testdata/interop-log.md .ci/netadmin .ci/tagged openvpnversions -timeout 30m

bench: deps build ## throughput beside plain WireGuard and OpenVPN, for docs/performance.md (EARLIER=PROGRAM: and beside another meshd); root, minutes
	.ci/netadmin go run ./internal/lab/bench $(if $(EARLIER),-earlier $(EARLIER))

bench-openvpn: deps ## our OpenVPN endpoint beside OpenVPN, for docs/performance.md; root, minutes
	.ci/netadmin go run ./internal/lab/bench -suite endpoint

bench-engine: deps ## our WireGuard device beside that of wireguard-go, for docs/performance.md; root, minutes
	.ci/netadmin go run ./internal/lab/bench -suite engine

bench-crowd: build ## memory and processor time of a meshd with 1,000 idle peers; root, four minutes
	.ci/deps ip nft && MESHD=$(CURDIR)/bin/meshd .ci/netadmin go test -tags crowd -run '^$$' -bench Crowd -benchtime 1x -timeout 20m ./overlay

PATHS := .ci/deps ip keepalived nft tayga && .ci/netadmin go run ./internal/lab/bench/paths -meshd bin/meshd -doc docs/performance.md

nat-table: build ## every pair of kinds of NATs with real gateways, for docs/performance.md; root, minutes
	$(PATHS) $@

bench-failover: build ## what a dead relay, gateway, LAN or uplink costs, 100 times each, for docs/performance.md; root, ten minutes
	$(PATHS) -beside 12 $@

bench-relay: build ## throughput through a relay beside that of its legs, for docs/performance.md; root, a minute
	$(PATHS) $@

bench-rollover: build ## the gap in a transfer while every key is replaced, for docs/performance.md; root, a minute
	$(PATHS) $@

bench-policy: build ## what 1,000 rules cost, for docs/performance.md; root, a minute
	$(PATHS) $@

TESTBED := .ci/deps ip nft && .ci/netadmin go run ./internal/lab/bench/paths -meshd bin/meshd -doc docs/performance.md -beside 6

bench-impair: build ## how true delay, loss and rate of an impairment are, for docs/performance.md; root, three minutes
	$(TESTBED) $@

bench-unimpaired: build ## what it costs packets that they could be impaired, for docs/performance.md; root, three minutes
	$(TESTBED) $@

bench-netem: build ## bench-impair beside tc netem in QEMU; root, three minutes
	.ci/deps busybox cpio ip modprobe nft qemu-system-x86_64 && $(STATIC) -o bin/tools/ ./internal/lab/bench/paths
	GUEST_ACCEL=$${GUEST_ACCEL:-icount} GUEST_MEMORY=1024 .ci/guest -p ip -p nft -p tc -f bin/meshd:/meshd -f bin/tools/paths:/paths '/paths -meshd /meshd $@'

bench-replay: build bin/tools/etcd ## a recorded world beside its replay, with etcd in both, for docs/performance.md; root, two minutes
	$(TESTBED) $@

bin/tools/etcd:
	CGO_ENABLED=0 go -C internal/lab/kubelab/mod/kubernetes134 build -trimpath -gcflags=all=-dwarf=false -o $(CURDIR)/$@ go.etcd.io/etcd/server/v3

RUNS     ?= 5
COUNTS   ?= 4,20,100
DELAYS   ?= 100ms,300ms,500ms
MANIFEST ?= examples/experiment/deployment.yaml
OUT      ?= results
experiment: build ## how long COUNTS containers take to start at DELAYS in a real cluster, RUNS times, into OUT; root, 45 minutes
	.ci/deps ip nft && go run ./examples/experiment -lab -runs $(RUNS) -counts $(COUNTS) -delays $(DELAYS) -manifest $(MANIFEST) -out $(OUT)

experiment-blocks: build ## blocks spread by gossip over a recorded planet, on the mesh and in virtual time; root, two minutes
	.ci/deps ip nft && MESHD=$(CURDIR)/bin/meshd .ci/netadmin go test -tags crowd -count=1 -v -run OnTheMesh ./internal/lab/demo/blocks

BYTES ?= 1073741824
soak-openvpn: deps ## overlay/openvpn beside openvpn under loss and reordering, BYTES (1 GiB) per mode; root, minutes
	.ci/netadmin go test -tags soak -count=1 -v -timeout 60m -run '^TestSoak$$' ./overlay/openvpn -args -soak.bytes $(BYTES)

SEEDS    ?= 50
SEED     ?= 0
GATEWAYS ?= 30

sim: ## SEEDS (50) schedules of faults from SEED on (random) in virtual time, meshes of GATEWAYS (30)
	go run ./internal/lab/sim -seeds $(SEEDS) -seed $(SEED) -gateways $(GATEWAYS)

sim-ci: ## the fifty schedules that CI runs; make sim draws other ones
	CGO_ENABLED=0 go run ./internal/lab/sim -seeds 50 -seed 1 -gateways 12 -longest 15m -shrink 1m

sim-idle: ## what 400 gateways send while nothing happens, and how soon they know of crashes; five minutes
	go test -tags crowd -count=1 -v -timeout 60m -run LargeMeshIsQuiet ./overlay/overlaytest
	go test -tags crowd -count=1 -v -run LargeMeshIsQuiet ./overlay/overlaytest -gateways 100 -hidden 25

SIZES ?= 50 100 200 400 717 1353
planet: ## the life of a planet in virtual time, with SIZES gateways, into OUT; docs/performance.md says what each takes
	for n in $(SIZES); do GOGC=$${GOGC:-200} go -C internal/lab/demo/whole-planet test -tags crowd -run Growth -timeout 0 -gateways $$n -out $(abspath $(OUT)); done

sim-removal: ## how soon 100 gateways know of a removal, in 100 meshes; half an hour
	go test -tags crowd -count=1 -v -timeout 120m -run RemovalReaches ./overlay

sim-report: ## distributions and growth in virtual time beside plain memberlist, for docs/performance.md; two hours, less what docs/sim-figures.jsonl has
	go run -buildvcs=true ./internal/lab/sim -report docs/performance.md

sim-real: build ## twelve real gateways beside the model of their network, for docs/performance.md; root, minutes
	.ci/deps ip ping nft && .ci/netadmin go run ./internal/lab/sim/real -doc docs/performance.md

fuzz: ## every fuzz target for FUZZTIME (10s) each
	.ci/fuzz $(FUZZTIME)

cover: ## statement coverage in cover.out and in all
	go test -coverprofile=cover.out ./... && go tool cover -func=cover.out | tail -n 1

demo: build ## three sites become one network; root or user namespaces
	.ci/deps ip ping nft && .ci/netadmin go run ./internal/lab/demo/three-sites

demo-nat: build ## sites behind symmetric NATs and without UDP; the relay dies under a copy of 1 GB; root or user namespaces
	.ci/deps ip nft && .ci/netadmin go run ./internal/lab/demo/nat -meshd bin/meshd

demo-planet: build ## three sites move to Kyoto, Zurich and São Paulo, are recorded and replayed; root or user namespaces
	.ci/deps ip nft && .ci/netadmin go run ./internal/lab/demo/planet -meshd bin/meshd

demo-trust: build ## the founder is destroyed, sites join and renew without it, a thief is locked out; root or user namespaces, two minutes
	.ci/deps ip nft && .ci/netadmin go run ./internal/lab/demo/trust -meshd bin/meshd

demo-kernel: build ## three machines in QEMU, two with the kernel's WireGuard; meshd is killed under a copy; root, minutes
	.ci/deps busybox cpio ip modprobe nft qemu-system-x86_64 && go run ./internal/lab/demo/kernel -meshd bin/meshd

demo-vyos: build ## a VyOS router joins by OpenVPN, one of its two gateways dies; root or user namespaces
	.ci/deps ip ping nft openvpn && .ci/netadmin go run ./internal/lab/demo/vyos

ENDPOINT ?= proxy
SITE30   ?= meshd
demo-kube: build ## kubeinit builds a real cluster over three sites (ENDPOINT=haproxy: behind HAProxy; SITE30=openvpn: one behind an OpenVPN router); root, 5 minutes, the first time 30
	.ci/deps ip nft $(if $(filter openvpn,$(SITE30)),openvpn) && go run ./internal/lab/demo/kube -endpoint $(ENDPOINT) -site30 $(SITE30)

e2e-kube: build ## kubeinit in the laboratory: killed, failing, growing, losing control planes, reset; KUBE_VERSION=1.37: the newer, in short; root, an hour
	.ci/deps busybox cpio ip modprobe nft openvpn qemu-system-x86_64 && KUBE_FAULTS=$(CURDIR)/docs/kubeinit-faults.md go test -tags e2ekube -count=1 -p 1 -v -timeout 180m -run '$(if $(filter-out 1.34%,$(KUBE_VERSION)),ThisVersion,.)' ./kubeinit ./kubeinit/internal/podnet ./kubeinit/internal/steps

bench-kube: build ## kubeinit beside a script of kubeadm commands, for docs/performance.md (EARLIER=PROGRAM: and beside another kubeinit); root, 15 minutes
	.ci/deps ip nft && go run ./internal/lab/bench/kube $(if $(EARLIER),-earlier $(EARLIER),-doc docs/performance.md)

e2e-kubelab: build ## the laboratory of demo-kube itself, with kubeadm by hand; KUBE_VERSION=1.37 for the newer; root
	.ci/deps ip nft openvpn && MESHD=$(CURDIR)/bin/meshd go test -tags e2ekube -count=1 -v -timeout 40m ./internal/lab/kubelab

deps: ## the programs that tests run (apt-get as root, otherwise says what is missing)
	.ci/deps

clean: ## remove what make built
	rm -rf bin dist cover.out
