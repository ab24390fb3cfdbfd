# `make help-all` lists the targets: a line "##@ " begins a group, and "## " after a target describes it.

SHELL       := bash
.SHELLFLAGS := -euo pipefail -c

# One build configuration, so that all targets share Go's build cache. Only the race detector needs cgo. DWARF takes a fifth
# of the compiler's time, and only debuggers read it; stack traces and profiles do not need it.
BUILD_FLAGS        := -trimpath -gcflags=all=-dwarf=false
export CGO_ENABLED := 0
export GOFLAGS     := $(filter-out $(BUILD_FLAGS),$(shell go env GOFLAGS)) $(BUILD_FLAGS)
# By default, a program with the race detector sleeps for a second when it exits.
RACE := CGO_ENABLED=1 GORACE=atexit_sleep_ms=0
# The race detector makes the arithmetic of handshakes, signatures and key derivation several times slower. CI therefore does
# not instrument these outside packages, which start no goroutine. The target race instruments every package.
ARITHMETIC := $(addprefix crypto/internal/fips140/,edwards25519/... nistec/... bigmod mlkem) golang.org/x/crypto/scrypt
CI_RACE    := -race $(foreach package,$(ARITHMETIC),-gcflags=$(package)=-race=false)
# Compiler, linter and simulations allocate a lot, so they trade memory for time. Benchmarks keep Go's default.
LESS_GC := GOGC=$${GOGC:-400}
# These compile as the user, and give only the resulting program the capabilities for network namespaces.
NETNS_RUN  := go run -exec $(CURDIR)/.ci/netadmin
NETNS_TEST := go test -vet=off -exec $(CURDIR)/.ci/netadmin
# Tools and results that outlast a clone.
export PLANETMESH_CACHE ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/planetmesh

# What --version prints. The number is in internal/version; VERSION= replaces it. Without git, pass COMMIT= and DATE=.
VERSION ?=
COMMIT  ?= $(shell git describe --always --dirty --abbrev=40 --exclude='*' 2>/dev/null)
DATE    ?= $(shell git show -s --format=%cI HEAD 2>/dev/null)

# Static and reproducible: no C, no paths, no build ID; the revision comes from above instead of the go command.
MODULE   := github.com/planetmesh/planetmesh
STAMP    := -X $(MODULE)/internal/version.linkedVersion=$(VERSION) -X $(MODULE)/internal/version.linkedCommit=$(COMMIT) -X $(MODULE)/internal/version.linkedDate=$(DATE)
STATIC   := GOGC=off GOMEMLIMIT=512MiB go build -buildvcs=false
# planet-agent runs only on Linux, and its packages and its main are modules of their own because of client-go.
AGENT_MODULE := internal/testbed/agent
AGENT_MAIN   := kubeinit/planet-agent
PLANET_AGENT := $(subst go build,go -C $(AGENT_MAIN) build,$(STATIC))
NATIVE   := $(shell go env GOOS)-$(shell go env GOARCH)
PROGRAMS := bin/meshd bin/kubeinit bin/kubectl-planet bin/planet-agent
WITH_MESHD := MESHD=$(CURDIR)/bin/meshd
# The CPU architectures of the hosts that kubeinit can manage, beside a Linux workstation's own.
AGENTS   ?= amd64 arm64
PLATFORMS := linux/arm64 darwin/arm64 windows/amd64
# What make dist builds, and where to. linux/arm is ARMv7, and MIPS needs no FPU. ROUTERS and Windows get only meshd.
ROUTERS  := linux/mips linux/mipsle linux/riscv64
DIST_PLATFORMS ?= linux/amd64 linux/arm64 linux/arm $(ROUTERS) darwin/amd64 darwin/arm64 windows/amd64
DIST     ?= dist
LINTER   := $(PLANETMESH_CACHE)/tools/golangci-lint
# The other modules only wrap outside programs for the laboratory; make vet checks those too.
MODULES  := . $(AGENT_MODULE) $(AGENT_MAIN) packaging internal/lab/embedtest

# Where targets write their tables and plots. make test-all points DOCS at a copy, and writes no INTEROP_LOG or KUBE_FAULTS.
DOCS        ?= docs
INTEROP_LOG ?= $(CURDIR)/overlay/openvpn/testdata/interop-log.md
KUBE_FAULTS ?= $(CURDIR)/kubeinit/internal/e2etest/testdata/injected-faults.md

.DEFAULT_GOAL := check
.NOTPARALLEL: # two of these at once slow each other down

##@ Build

build: native agents ## static, reproducible meshd and kubeinit in bin/, and the agents

native: $(PROGRAMS) ## the commands for this machine alone

bin/meshd bin/kubeinit:
	$(STATIC) -ldflags '-w -buildid= $(STAMP)' -o $@ ./$(@F)
bin/kubectl-planet:
	$(STATIC) -ldflags '-w -buildid= $(STAMP)' -o $@ ./kubeinit/$(@F)
bin/planet-agent:
	GOOS=linux $(PLANET_AGENT) -ldflags '-w -buildid= $(STAMP)' -o $(CURDIR)/$@ .

# Agents keep their build ID, which is a hash of the inputs: with it, go build leaves an up-to-date file alone.
agents: ## kubeinit and meshd for hosts of other platforms, as bin/NAME-linux-ARCH (AGENTS="amd64 arm64")
	for p in $(filter-out $(NATIVE),$(addprefix linux-,$(AGENTS))); do for c in kubeinit meshd; do GOOS=linux GOARCH=$${p#*-} $(STATIC) -ldflags '-w $(STAMP)' -o bin/$$c-$$p ./$$c; done; done

# Not part of build: client-go takes minutes to cross-compile.
planet-agents: ## planet-agent for test bed nodes of other platforms, as bin/planet-agent-linux-ARCH (AGENTS="amd64 arm64")
	for p in $(filter-out $(NATIVE),$(addprefix linux-,$(AGENTS))); do GOOS=linux GOARCH=$${p#*-} $(PLANET_AGENT) -ldflags '-w $(STAMP)' -o $(CURDIR)/bin/planet-agent-$$p .; done

DIST_BUILD = GOOS=$${p%-*} GOARCH=$${p$(hash)*-} GOARM=7 GOMIPS=softfloat $(STATIC) -ldflags '-s -w -buildid= $(STAMP)' -o bin/dist/$$p/
DIST_MESHD = for p in $(sort $(NATIVE) $(subst /,-,$(DIST_PLATFORMS))); do $(DIST_BUILD) ./meshd; done
DIST_PACK  = go -C packaging run . -bin $(CURDIR)/bin/dist -out $(abspath $(DIST)) -date '$(DATE)'
hash := \#

# The binaries for this machine print the unit and the completions. packaging/ is a module of its own.
dist: ## reproducible packages, tarballs, container images, SBOMs and checksums in dist/ (DIST_PLATFORMS=linux/amd64)
	$(DIST_MESHD)
	for p in $(sort $(NATIVE) $(subst /,-,$(filter-out $(ROUTERS) windows/%,$(DIST_PLATFORMS)))); do $(DIST_BUILD) ./kubeinit ./kubeinit/kubectl-planet; done
	for p in $(subst /,-,$(filter linux/amd64 linux/arm64,$(DIST_PLATFORMS))); do \
		GOOS=linux GOARCH=$${p#*-} $(PLANET_AGENT) -ldflags '-s -w -buildid= $(STAMP)' -o $(CURDIR)/bin/dist/$$p/ .; \
	done
	$(DIST_PACK) $(DIST_PLATFORMS)

dist-meshd: ## the files of dist for meshd alone
	$(DIST_MESHD)
	$(DIST_PACK) -only-meshd $(DIST_PLATFORMS)

deps: ## install the programs that tests need (as root with apt-get; otherwise list what is missing)
	.ci/deps

clean: ## remove build output
	rm -rf bin dist cover.out

COMMON := build test check ci integration test-all demo demo-kube dist clean help-all
help: ## the most used targets
	@for target in $(COMMON); do awk -F ':.*## ' -v target=$$target '$$1 == target { printf "  make %-12s %s\n", $$1, $$2 }' Makefile; done

help-all: ## every target, by group
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } /^[a-z0-9-]+:.*## / { printf "  make %-21s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Test

test: ## the tests of every package, including whole meshes in virtual time; needs only Go
	$(LESS_GC) go test -vet=off $(TEST_LIMITS) $(TESTFLAGS) ./...
	$(if $(filter linux-%,$(NATIVE)),$(LESS_GC) go -C $(AGENT_MODULE) test -vet=off $(TESTFLAGS) ./...)

# Some tests wait, so more packages run at once than there are CPUs. On a busy machine, package overlay can need more
# than Go's default of ten minutes.
TEST_LIMITS = -p $$(($$(getconf _NPROCESSORS_ONLN) + 2)) -timeout 30m

unit: test ## the same as test

check: tests build vet lint cross newer-gvisor released tidy-check sim-ci ## the part of CI that needs no privileges (the default)

privileged: integration robustness-ci kernel-smoke

# Both halves of CI need meshd and the packages built with the race detector. Two go commands at once would compile them twice.
prepared: deps bin/meshd
	$(RACE) go list $(CI_RACE) -export ./... >/dev/null # compiles like go build, and links nothing

# The privileged tests mostly wait, so they run in parallel with the CPU-bound targets.
ci: export GOGC ?= 400
ci: prepared ## everything that CI runs; root
	.ci/beside '$(MAKE) --no-print-directory -o bin/meshd check' '$(MAKE) --no-print-directory -o bin/meshd privileged'

# The shards of test-all. A comma adds a variable to a target. SUITES and SKIP take these names; SKIP also patterns (demo-%),
# and a target in SKIP stands for all its variants.
SHARD_1 = demo demo-nat demo-planet demo-campus demo-trust demo-doctor demo-embed demo-vyos demo-kernel demo-packages ci timing-tests \
	e2e-embed e2e-released e2e-monitoring e2e-ansible e2e-consortium e2e-dns e2e-migrate e2e-office e2e-routing firewalls packages kernel openvpn e2e-openvpn-versions experiment-blocks e2e
SHARD_2 = e2e-routers race fuzz model robustness sim sim-trust sim-trust-defects sim-idle sim-removal,MESHES=10 soak-openvpn
SHARD_3 = demo-experiment demo-kube demo-testbed e2e-tutorials e2e-testbed e2e-studies e2e-vm e2e-kubelab $(addprefix $(KUBE_PART),$(filter-out $(KUBE_DAY_TWO),$(KUBE_PARTS)))
SHARD_4 = demo-disaster e2e-second-year conformance $(addprefix $(KUBE_PART),$(KUBE_DAY_TWO))
KUBE_PART    := e2e-kube,PART=
KUBE_DAY_TWO := operations recovery apt upgrade
SHARD  ?= 1 2 3 4
SUITES ?= $(foreach n,$(SHARD:/4=),$(or $(SHARD_$(n)),$(error SHARD=$(SHARD): the shards are 1, 2, 3 and 4)))
SKIP   ?=
comma  := ,
skipped   = $(filter $(1) $(1)$(comma)%,$(2))
unskipped = $(foreach s,$(SKIP),$(if $(call skipped,$(s),$(1)),,$(warning SKIP=$(s) matches none of these suites)))$(filter-out $(foreach s,$(SKIP),$(call skipped,$(s),$(1))),$(1))
# A result counts only for the settings that it was run with: Go's flags, the variables of the command line except those
# that choose suites, and these variables of the environment.
SETTINGS := BUILT_BY BYTES DATAPATH ENDPOINT FAULTS FUZZTIME GATEWAYS KUBE_BIN_DIR KUBE_RUN KUBE_VERSION MESHD MESHES PART RELEASED SEED SEEDS SITE30 TESTFLAGS
GIVEN     = $(foreach v,$(sort $(.VARIABLES)),$(if $(filter command $(if $(filter $(v),$(SETTINGS)),environment),$(origin $(v))),$(v)))

test-all: export TEST_SETTINGS = $(strip $(filter-out $(BUILD_FLAGS) -buildvcs=%,$(GOFLAGS)) $(foreach v,$(filter-out LOGS SHARD SKIP SUITES,$(GIVEN)),$(v)=$($(v))))
test-all: ## CI, every demo and every heavy suite; resumes (SHARD=1 to 4, SUITES=, SKIP=, LOGS=DIR); root, hours
	@.ci/test-all $(call unskipped,$(SUITES))

# The suites that have budgets of real time or lost packets. Only timing and test-all enforce the budgets.
# timing measures again at every call, so each call gets a new directory for its results.
export TIMED_SUITES := timing-tests demo demo-campus demo-embed demo-doctor demo-packages e2e-released robustness kernel demo-testbed $(KUBE_PART)reference
timing: ## every budget of real time and lost packets, one test at a time (SUITES=, SKIP=); root, an idle machine
	@mkdir -p "$${LOGS:=$${TMPDIR:-/tmp}}" && LOGS=$$(mktemp -d "$$LOGS/planetmesh-timing.XXXXXX") \
		.ci/test-all $(call unskipped,$(if $(filter file,$(origin SUITES)),$(TIMED_SUITES),$(SUITES)))

suites: ## list what test-all runs
	@printf '%s\n' $(call unskipped,$(SUITES))

cover: ## statement coverage: the profile in cover.out, and the total
	$(LESS_GC) go test -vet=off -coverprofile=cover.out ./... && go tool cover -func=cover.out | tail -n 1

robustness: $(if $(MESHD),,bin/meshd) bin/tools/meshd-0.3.0 bin/tools/meshd-0.4.0 bin/tools/meshd-0.5.0 ## real meshes against a model of who reaches whom, for SEEDS (50) seeds from SEED (random) on (MESHD=); root
	.ci/deps ip nft openvpn squid && $(NETNS_RUN) ./internal/lab/robustness -meshd $(or $(MESHD),bin/meshd) -seeds $(SEEDS) -seed $(SEED) $(TESTFLAGS)

bin/tools/meshd-%:
	.ci/release meshd $* $@

vulncheck: ## known vulnerabilities in the code that the shipped programs call; needs the internet
	for m in . $(AGENT_MAIN); do go -C $$m run golang.org/x/vuln/cmd/govulncheck@v1.10.0 ./...; done

limits: ## write the table of size limits in docs/reference/requirements.md from the constants
	WRITE_LIMITS=1 go test -count=1 -run ManualHasTheSizeLimits ./overlay

lint-workflows: ## check .github/workflows with actionlint
	go run github.com/rhysd/actionlint/cmd/actionlint@v1.7.12

##@ Parts of make ci

# One CPU per test: the target race says why.
tests: test ## make test, and its short tests again with the race detector
	$(RACE) go test $(CI_RACE) -short -cpu 1 -vet=off $(TEST_LIMITS) ./...

integration: bin/meshd ## tests in network namespaces and with outside programs (make deps); root or user namespaces
	$(WITH_MESHD) $(RACE) .ci/tagged integration $(CI_RACE) -parallel 8 -timeout 30m $(TESTFLAGS)
	cd $(AGENT_MODULE) && $(RACE) $(CURDIR)/.ci/tagged integration $(CI_RACE) $(TESTFLAGS)

robustness-ci: bin/meshd ## the robustness test with the scenarios that have found faults; root
	$(NETNS_RUN) ./internal/lab/robustness -meshd bin/meshd -shrink 0 internal/lab/robustness/testdata/*.json

kernel-smoke: bin/meshd ## data paths kernel and auto forward packets, in one short QEMU boot; root
	$(WITH_MESHD) .ci/kernel --smoke

vet: ## go vet on every module and with every build tag
	.ci/vet

# The flags, here and in cross, save the compiler work.
lint: ## gofmt, staticcheck and the other linters of .golangci.yml
	go -C internal/tools build -buildvcs=false -ldflags=-s -gcflags='github.com/...=-l -dwarf=false' -o $(LINTER) github.com/golangci/golangci-lint/v2/cmd/golangci-lint
	for m in $(MODULES); do (cd $$m && GOOS=linux $(LINTER) run); done

# make build has compiled most of the packages for linux/arm64 with the usual flags.
cross: ## cross-compile the library, meshd and examples/embed for the other platforms, and kubeinit and kubectl-planet for macOS
	$(foreach p,$(PLATFORMS),GOOS=$(subst /, GOARCH=,$(p)) go build $(if $(filter linux/%,$(p)),,-gcflags='all=-N -l -dwarf=false') ./overlay/... ./meshd ./examples/embed;)
	GOOS=darwin GOARCH=arm64 go build -gcflags='all=-N -l -dwarf=false' ./kubeinit ./kubeinit/kubectl-planet

newer-gvisor: ## the library compiles with the version of gVisor that tailscale.com requires
	.ci/newer-gvisor

released: ## the exported Go API is compatible with every release
	.ci/released

tidy-check: ## go.mod and go.sum are tidy
	for m in $(MODULES); do go -C $$m mod tidy -diff; done

sim-ci: ## the simulator with 50 fixed fault schedules, and the membership simulator with ten
	go run ./internal/lab/sim -seeds 50 -seed 1 -gateways 12 -longest 15m -shrink 1m
	go run ./internal/lab/sim/trust -seeds 10 -seed 101 -shrink 1m

##@ Demos

demo: bin/meshd ## three sites become one network; root or user namespaces
	.ci/deps ip ping nft && $(NETNS_RUN) ./internal/lab/demo/three-sites -meshd bin/meshd

demo-nat: bin/meshd ## NAT traversal: symmetric NATs, blocked UDP, relay failover during a 1 GB transfer; root or user namespaces
	.ci/deps ip nft && $(NETNS_RUN) ./internal/lab/demo/nat -meshd bin/meshd

demo-planet: bin/meshd ## emulate the latency between Kyoto, Zurich and São Paulo, record it and replay it; root or user namespaces
	.ci/deps ip nft && $(NETNS_RUN) ./internal/lab/demo/planet -meshd bin/meshd

demo-campus: bin/meshd ## overlapping LANs, DNS names, and the failover of two gateways behind FRR under an ACL; root, Debian
	.ci/deps curl dig ip nft vtysh && go run ./internal/lab/demo/campus -meshd bin/meshd

demo-trust: bin/meshd ## sites join and renew after the first issuer is lost; a stolen key is revoked; root or user namespaces, two minutes
	.ci/deps ip nft && $(NETNS_RUN) ./internal/lab/demo/trust -meshd bin/meshd

FAULTS ?=
demo-doctor: bin/meshd ## meshd doctor names ten random faults, and its fixes end them (SEED=, FAULTS=all); root or user namespaces, minutes
	.ci/deps ip iptables nft ps script tc && $(NETNS_RUN) ./internal/lab/demo/doctor -meshd bin/meshd -seed $(SEED) -faults '$(FAULTS)'

demo-embed: bin/meshd ## members without root: a Go program, curl through meshd's proxy, and a raft cluster; root or user namespaces
	go -C internal/lab/embedtest build -o $(CURDIR)/bin/lab/demomember ./demomember
	.ci/deps curl ip nft setpriv && $(NETNS_RUN) ./internal/lab/demo/embed -meshd bin/meshd -member bin/lab/demomember

demo-kernel: bin/meshd ## kernel WireGuard in QEMU; meshd is killed during a transfer; root, minutes
	.ci/deps busybox cpio ip modprobe nft qemu-system-x86_64 && go run ./internal/lab/demo/kernel -meshd bin/meshd

RELEASED ?=
demo-packages: ## under systemd: install the .deb, join, reboot, upgrade during a transfer, purge (RELEASED=meshd of 0.2.0); root, Debian
	.ci/deps ip nft lintian && rm -rf bin/lab/packages
	$(MAKE) --no-print-directory dist DIST_PLATFORMS=$(subst -,/,$(NATIVE)) VERSION=0.0.1 DIST=bin/lab/packages/1
	$(MAKE) --no-print-directory dist DIST_PLATFORMS=$(subst -,/,$(NATIVE)) VERSION=0.0.2 DIST=bin/lab/packages/2
	lintian --fail-on error bin/lab/packages/2/*.deb
	go run ./internal/lab/demo/packages -old bin/lab/packages/1 -new bin/lab/packages/2 -released '$(RELEASED)'

demo-vyos: bin/meshd ## a VyOS router joins over OpenVPN and fails over between two gateways; root or user namespaces
	.ci/deps ip ping nft openvpn && $(NETNS_RUN) ./internal/lab/demo/vyos -meshd bin/meshd

ENDPOINT ?= proxy
SITE30   ?= meshd
demo-kube: bin/meshd bin/kubeinit ## kubeinit builds a cluster across three sites (ENDPOINT=haproxy, SITE30=openvpn); root, 5 minutes, 30 the first time
	.ci/deps ip nft $(if $(filter openvpn,$(SITE30)),openvpn) && go run ./internal/lab/demo/kube -endpoint $(ENDPOINT) -site30 $(SITE30)

demo-experiment: bin/kubectl-planet ## run an experiment on this machine, and replay its archive; user namespaces, an idle machine
	go run ./internal/lab/demo/experiment

demo-testbed: native ## an owner lends a server, two tenants run experiments at once, an archive is repeated; root, an idle machine, 8 minutes
	.ci/deps ip nft && go run ./internal/lab/demo/testbed

demo-disaster: bin/meshd bin/kubeinit ## a cluster survives administrators' changes and the loss of its control plane (BUILT_BY=older kubeinit); root
	.ci/deps ip nft && go run ./internal/lab/demo/disaster -built-by '$(BUILT_BY)'

##@ Heavy suites (not in CI)

timing-tests: export PLANETMESH_TIMING := 1
timing-tests: deps bin/meshd ## the budgets of the unit and integration tests alone; root, an idle machine
	$(WITH_MESHD) .ci/tagged --timed integration -p 1 -parallel 1 -v -timeout 60m

FUZZTIME ?= 10s
fuzz: ## every fuzz target for FUZZTIME (10s), with a table of results
	@.ci/fuzz $(FUZZTIME) $(LOGS)

# One CPU per test: with Go 1.26.8 the race detector can crash in a testing/synctest bubble whose timers fire on two CPUs
# at once. It finds the same races, because it compares happens-before order.
race: ## all unit tests with the race detector; minutes
	$(RACE) $(LESS_GC) go test -race -cpu 1 -vet=off -timeout 40m ./...

e2e: deps bin/meshd ## end-to-end tests of meshd in network namespaces, three times each; root, minutes
	$(WITH_MESHD) $(NETNS_TEST) -tags integration -parallel 8 -count=3 -timeout 30m ./internal/lab/meshlab

e2e-embed: ## nettest, gRPC and raft on the sockets of the Go library, and a program against a LAN; root, a minute
	.ci/deps ip nft && cd internal/lab/embedtest && $(NETNS_TEST) -count=1 ./...

e2e-released: deps bin/meshd ## rolling upgrade of a mesh from every release; root, minutes
	for release in $$(.ci/release); do \
		echo "upgrade from $$release" && .ci/release meshd $$release bin/tools/meshd-$$release; \
		RELEASE=$$release $(WITH_MESHD) MESHD_RELEASED=$(CURDIR)/bin/tools/meshd-$$release $(NETNS_TEST) -tags released -count=1 -v -run Released ./internal/lab/meshlab; \
	done

e2e-monitoring: bin/meshd ## Prometheus scrapes a mesh, promtool fires each alert, Chromium shows the status page (SCREENSHOTS=DIR); root, minutes
	.ci/deps chromium ip keepalived nft openvpn prometheus promtool && $(WITH_MESHD) SCREENSHOTS=$(abspath $(SCREENSHOTS)) $(NETNS_TEST) -tags 'integration monitoring' -count=1 -v -timeout 30m ./meshd/internal/monitor

e2e-migrate: bin/meshd ## meshd replaces two hubs by the commands of the migration guides (PART=tunnels or server); root, apt
	.ci/deps dig dnsmasq ip make-cadir nft openvpn wg wireguard-go && $(NETNS_RUN) ./internal/lab/demo/tutorials -migrate bin/meshd -only "$(PART)"

# systemd-resolved is unpacked and not installed: its package would take over this machine's /etc/resolv.conf.
e2e-dns: ## the recipes of docs/dns.md with the real dig, dnsmasq, Unbound and systemd-resolved; root, Debian
	.ci/deps curl dbus-daemon dig dnsmasq ip nft systemd-analyze unbound && rm -rf bin/lab/resolved && mkdir -p bin/lab/resolved
	cd bin/lab/resolved && apt-get download systemd-resolved=$$(dpkg-query -Wf '$${Version}' systemd) && dpkg-deb -x *.deb . && { [ -e lib ] || ln -s usr/lib lib; }
	RESOLVED_ROOT=$(CURDIR)/bin/lab/resolved PATH=$(CURDIR)/bin/lab/resolved/usr/bin:$$PATH $(NETNS_TEST) -tags 'integration dns' -count=1 -v -run RealResolvers ./internal/lab/meshlab

e2e-office: bin/meshd ## a gateway pair, an exit node and Active Directory, with the real Samba, systemd-networkd and firewalld; root, Debian, minutes
	.ci/deps curl dbus-daemon dig dnsmasq firewall-cmd ip keepalived kinit networkctl nft nsupdate ping samba smbclient
	go run ./internal/lab/demo/office -meshd bin/meshd

ARCHES = $(notdir $(filter linux/%,$(DIST_PLATFORMS)))
e2e-routers: ## the image with podman as on VyOS, and each Linux architecture under qemu-user (ARCHES=mips); root, amd64, minutes
	.ci/deps ip nft podman qemu-mips-static runc && rm -rf bin/lab/routers
	$(MAKE) --no-print-directory dist-meshd DIST_PLATFORMS='linux/amd64 $(addprefix linux/,$(ARCHES))' DIST=bin/lab/routers
	go run ./internal/lab/demo/routers -meshd bin/dist/$(NATIVE)/meshd -dist bin/lab/routers vyos $(ARCHES)

e2e-consortium: bin/meshd ## three organisations change signers, sites and rules through their files; root, minutes
	.ci/deps ip nft && .ci/release meshd 0.4.0 bin/tools/meshd-0.4.0
	go run ./internal/lab/demo/consortium -meshd bin/meshd -released bin/tools/meshd-0.4.0

e2e-ansible: bin/meshd ## the playbook of examples/ansible changes nothing in its second run; root, Debian, a minute
	.ci/deps ansible-playbook ip nft ping && examples/ansible/test.sh bin/meshd

e2e-routing: ## the OSPF and BGP recipes of docs/routing.md with the real FRR and BIRD; root, Debian, minutes
	.ci/deps bird ip nft ping vtysh && go test -tags 'integration routing' -count=1 -v -timeout 30m -run RealRoutingDaemons ./internal/lab/meshlab

firewalls: ## the suggested ufw and firewalld commands, against the real programs; root
	.ci/deps gcc ip iptables nft ufw firewall-cmd dbus-daemon && $(NETNS_TEST) -tags 'integration firewalls' -count=1 -v -run '^TestCuresForPrograms$$' ./overlay/internal/host/fw
	$(NETNS_TEST) -tags 'integration firewalls' -count=1 -v -timeout 30m -run 'RealFirewalls$$' ./kubeinit/internal/operations/preflight

packages: ## kubeinit against real apt, dnf, registry and containerd, in a scratch root on loopback; root, Debian
	.ci/deps ip gpg apt-ftparchive dnf rpmbuild createrepo_c docker-registry containerd && go test -tags 'integration packages' -count=1 -v -timeout 30m -run '^TestReal' ./kubeinit/internal/operations/cluster ./kubeinit/internal/command

kernel: ## all tests of the kernel data path, in QEMU; root, minutes
	.ci/kernel

openvpn: deps ## interoperability with the distribution's openvpn; root, minutes
	.ci/tagged openvpn -timeout 30m

e2e-openvpn-versions: deps ## interoperability with openvpn 2.5 and 2.7, into INTEROP_LOG; root, apt
	OPENVPN_TABLE=$(INTEROP_LOG) .ci/tagged openvpnversions -timeout 30m

BYTES ?= 1073741824
soak-openvpn: deps ## OpenVPN under loss and reordering, BYTES (1 GiB) per mode; root, minutes
	$(NETNS_TEST) -tags soak -count=1 -v -timeout 60m -run '^TestSoak$$' ./overlay/openvpn -args -soak.bytes $(BYTES)

SEEDS    ?= 50
SEED     ?= 0
GATEWAYS ?= 30
sim: ## the simulator with SEEDS (50) fault schedules from SEED (random) on, and GATEWAYS (30) gateways
	go run ./internal/lab/sim -seeds $(SEEDS) -seed $(SEED) -gateways $(GATEWAYS)

model: ## spin checks the succession of an organisation's signers, and finds three seeded mistakes; a minute
	.ci/deps gcc spin && internal/lab/model/check.sh

sim-trust: ## the membership simulator: years of commands and faults for SEEDS (50) seeds from SEED (random) on
	go run ./internal/lab/sim/trust -seeds $(SEEDS) -seed $(SEED)

sim-trust-defects: ## the membership simulator finds each of the defects that are put back into its build; minutes
	go run ./internal/lab/sim/trust -defects -seeds 200 -seed $(SEED) -shrink 30s

sim-idle: ## idle traffic and failure detection time of 400 simulated gateways; five minutes
	go test -tags crowd -count=1 -v -run SmallestLargePlanet ./internal/lab/demo/whole-planet
	go test -tags crowd -count=1 -v -timeout 60m -run LargeMeshIsQuiet ./overlay/overlaytest
	go test -tags crowd -count=1 -v -run LargeMeshIsQuiet ./overlay/overlaytest -gateways 100 -hidden 25

MESHES ?= 100
sim-removal: ## how fast a revocation reaches 100 simulated gateways, in MESHES (100) meshes; half an hour
	go test -tags crowd -count=1 -v -timeout 120m -run RemovalReaches ./overlay -seeds $(MESHES)

experiment-blocks: bin/meshd ## block gossip over recorded latencies, on a real mesh and simulated, into docs/blocks.svg; root, two minutes
	.ci/deps ip nft && $(WITH_MESHD) $(NETNS_TEST) -tags crowd -count=1 -v -run OnTheMesh ./internal/lab/demo/blocks -args -plot $(abspath $(DOCS))/blocks.svg

e2e-kubelab: bin/meshd bin/kubectl-planet bin/planet-agent ## plain kubeadm: the Kubernetes lab itself, kubectl planet install, local images, a replay (KUBE_VERSION=1.37); root
	.ci/deps ip nft openvpn && $(WITH_MESHD) go test -tags e2ekube -count=1 -v -timeout 40m $(TESTFLAGS) ./internal/lab/kubelab

# go test runs the test binary as the operator of the cluster of demo-testbed.
TESTBED_TEST = .ci/deps ip nft && go build -o bin/lab/testbed ./internal/lab/demo/testbed && \
	go test -tags e2ekube -count=1 -v -timeout 40m -exec '$(CURDIR)/bin/lab/testbed -bin $(CURDIR)/bin -exec' ./internal/lab/testbedtest
e2e-testbed: native ## Planets on a real cluster: Services, partitions, target delays, a killed agent; root, six minutes
	$(TESTBED_TEST)

e2e-studies: native ## etcd, a file server and Serf against predictions, and verdicts on sabotaged runs, on both back ends (TESTFLAGS='-only REGEXP'); root, an idle machine, 35 minutes
	.ci/deps busybox etcd ip nft serf && go build -o bin/lab/ ./internal/lab/demo/testbed ./internal/lab/demo/studies
	rm -rf bin/lab/root && examples/studies/root.sh bin/lab
	bin/lab/studies -local $(TESTFLAGS)
	bin/lab/testbed -exec $(CURDIR)/bin/lab/studies $(TESTFLAGS)

e2e-tutorials: ## the commands on the pages of the four tutorials, from the files of make dist (TESTFLAGS='-only mesh'); root, Debian
	.ci/deps busybox gpg ip nft ping && rm -rf bin/lab/tutorials
	$(MAKE) --no-print-directory dist DIST_PLATFORMS=$(subst -,/,$(NATIVE)) DIST=bin/lab/tutorials
	go run ./internal/lab/demo/tutorials -dist bin/lab/tutorials $(TESTFLAGS)

# A part is the tests whose names begin with the part's name: TestInstall... for install. The part "other" is all the rest.
# The parts apt and upgrade build further versions of Kubernetes.
KUBE_PARTS := install operations options recovery reference network check apt upgrade other
KUBE_TESTS  = $(if $(filter other,$(PART)),-skip '(?i)^Test($(subst $() ,|,$(filter-out other,$(KUBE_PARTS))))',-run '(?i)^Test$(PART)')
KUBE_RUN   ?= $(if $(PART),,$(if $(filter-out 1.34%,$(KUBE_VERSION)),TestOperations/PodsRunOnThisVersion))
e2e-kube: native ## kubeinit on real clusters (PART=install, KUBE_RUN=TEST/SCENARIO, KUBE_VERSION=1.37: a short run); root, hours
	$(if $(filter-out $(KUBE_PARTS),$(PART))$(word 2,$(PART)),$(error PART must be one of: $(KUBE_PARTS)))
	.ci/deps busybox cpio gpg ip modprobe nft openvpn qemu-system-x86_64
	KUBE_FAULTS=$(KUBE_FAULTS) go test -tags e2ekube -count=1 -p 1 -v -timeout 360m $(if $(KUBE_RUN),-run '$(KUBE_RUN)',$(KUBE_TESTS)) \
		./kubeinit/internal/e2etest ./kubeinit/internal/node/isolation ./kubeinit/internal/config/podnet ./kubeinit/internal/operations/steps

conformance: bin/meshd bin/kubeinit ## Kubernetes' conformance tests on three sites (TESTFLAGS=-network: only sig-network); root, 40 minutes
	.ci/deps ip nft openvpn && go run ./internal/lab/demo/conformance $(TESTFLAGS)

e2e-second-year: bin/meshd bin/kubeinit ## failover, renewal, backups and injected faults on the laboratory's second profile; root, 70 minutes
	.ci/deps busybox cpio ip modprobe nft qemu-system-x86_64 script && go run ./internal/lab/demo/secondyear $(TESTFLAGS)

e2e-vm: bin/meshd bin/kubeinit ## a control plane on Debian 13's kernel in QEMU: cgroup v2, AppArmor, a reboot (KUBE_VERSION=1.34); root, an idle machine, 40 minutes
	.ci/deps gpg ip modprobe nft qemu-system-x86_64 && go run ./internal/lab/demo/vm $(TESTFLAGS)

include internal/lab/measurements.mk

.PHONY: prepared privileged $(PROGRAMS) $(shell awk -F : '/^[a-z0-9-]+:.*\043\043 / { print $$1 }' $(MAKEFILE_LIST))
