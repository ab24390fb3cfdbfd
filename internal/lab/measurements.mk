# Benchmarks and experiments, included by the Makefile. Most rewrite a table in docs/dev/benchmarks.md;
# DOCS=DIR names a copy to write to.

##@ Measurements: throughput and CPU

bench: deps ## throughput, CPU time and latency compared with other tunnels (SECTIONS=lan,cpu,bloated,long,cores; EARLIER=PROGRAM: and with another meshd); root, 25 minutes
	$(NETNS_RUN) ./internal/lab/bench $(if $(SECTIONS),-sections $(SECTIONS)) $(if $(EARLIER),-earlier $(EARLIER),-out $(DOCS)/dev/benchmarks.md)

bench-relay: deps ## the relayed and the direct path of make bench SECTIONS=cpu; root, a minute
	$(NETNS_RUN) ./internal/lab/bench -sections cpu -variants meshd,meshd-relay -forms gso,all-single

bench-openvpn: deps ## our OpenVPN endpoint compared with OpenVPN; root, minutes
	$(NETNS_RUN) ./internal/lab/bench -out $(DOCS)/dev/benchmarks.md -suite endpoint

bench-engine: deps ## our WireGuard implementation compared with wireguard-go; root, minutes
	$(NETNS_RUN) ./internal/lab/bench -out $(DOCS)/dev/benchmarks.md -suite engine

bench-embed: ## the Go library compared with wireguard-go's netstack and tsnet; root, four minutes once they are built
	.ci/deps ip nft && $(STATIC) -o bin/tools/embed/ ./internal/lab/bench/embed/planetmesh
	cd internal/lab/bench/embed/rivals && $(STATIC) -o $(CURDIR)/bin/tools/embed/ ./...
	$(NETNS_RUN) ./internal/lab/bench/embed -doc $(DOCS)/dev/benchmarks.md

bench-crowd: bin/meshd ## memory and CPU time of a meshd with 1,000 idle peers; root, four minutes
	.ci/deps ip nft && $(WITH_MESHD) $(NETNS_TEST) -tags crowd -run '^$$' -bench Crowd -benchtime 1x -timeout 20m ./overlay

bench-dns: bin/meshd ## answers to 2,000 uncached DNS queries a second for the domain of a site 100 ms away; root, half a minute
	.ci/deps ip nft && $(WITH_MESHD) $(NETNS_TEST) -tags integration -run '^$$' -bench DNSRate -benchtime 1x ./internal/lab/meshlab

bench-monitoring: bin/meshd ## time of a scrape and CPU time of an open status page, with 1,000 peers; root, five minutes
	.ci/deps ip nft && $(WITH_MESHD) $(NETNS_TEST) -tags crowd -run '^$$' -bench Monitoring -benchtime 1x -timeout 20m ./overlay

bench-testbed: native bench-shaper ## bench-shaper; then accuracy of a Planet with 20 locations, time until it is in effect, effect on another namespace; root, ten minutes
	$(TESTBED_TEST) -run '^$$' -bench . -benchtime 1x

PODSHAPER    := internal/testbed/agent/podshaper
SHAPER_BENCH := -test.run - -test.benchtime 1x -test.bench
bench-shaper: bin/tools/podshaper.test ## CPU time of the pod shaper beside that of 0.3.0, and accuracy of host rates (BENCH=PATTERN); root, two minutes
	.ci/deps ip nft && .ci/netadmin $< -shapepod bin/tools/shapepod $(SHAPER_BENCH) '$(or $(BENCH),.)'

bench-shaper-guest: bin/tools/podshaper.test ## cost of the pod shaper's held packets on the distribution's kernel, in QEMU; root, a minute
	.ci/deps busybox cpio ip modprobe nft qemu-system-x86_64
	GUEST_ACCEL=$${GUEST_ACCEL:-icount} GUEST_MEMORY=1024 .ci/guest -p ip -p nft -m nfnetlink_queue -m nft_queue -m nft_dup_ipv4 -m nft_dup_ipv6 \
		$(foreach f,podshaper.test shapepod shapepod-0.3.0,-f bin/tools/$f:/$f) '/podshaper.test -shapepod /shapepod $(SHAPER_BENCH) HeldPackets'

.PHONY: bin/tools/podshaper.test
bin/tools/podshaper.test: bin/tools/shapepod-0.3.0
	cd $(PODSHAPER) && $(STATIC) -o $(CURDIR)/bin/tools/ ./testdata/shapepod && CGO_ENABLED=0 go test -c -tags integration -o $(CURDIR)/$@

# The release has the package in another directory.
bin/tools/shapepod-0.3.0: $(PODSHAPER)/testdata/shapepod/main.go
	dir=$$(mktemp -d) && trap 'rm -rf $$dir' EXIT && .ci/release source 0.3.0 $$dir/source && cd $$dir/source/kubeinit/planet-agent && mkdir shapepod && \
		sed s,internal/testbed/agent,kubeinit/planet-agent/internal, $(CURDIR)/$< >shapepod/main.go && $(STATIC) -o $(CURDIR)/$@ ./shapepod

bench-ephemeral: ## state, memory and join time of an issuer over a year of 1,000 ephemeral joins a day; four minutes
	go test -run '^$$' -bench YearOfEphemeralJoins -benchtime 1x -timeout 60m ./overlay/internal/admission/ca

# go test would print a line of its own after the summary.
LEAVES  ?= 100 1000 10000
RUNNING ?= 200
bench-leaves: ## heap, traffic and join cost of LEAVES (100 1000 10000) simulated leaves; above 1000, RUNNING (200) keep running; 40 CPU minutes
	go test -c -tags crowd -o bin/tools/leaves.test ./internal/lab/bench/leaves
	bin/tools/leaves.test -test.run CostOfLeaves -leaves '$(LEAVES)' -running $(RUNNING) -doc $(DOCS)/dev/benchmarks.md

bench-leaves-real: bin/meshd ## 500 leaves as processes in network namespaces, of which 100 have the workload of bench-leaves; root, 8 GiB, ten minutes
	go test -c -tags crowd -o bin/tools/leaves.test ./internal/lab/bench/leaves
	.ci/netadmin bin/tools/leaves.test -test.v -test.run RealLeaves -doc $(DOCS)/dev/benchmarks.md

bench-kube: bin/meshd bin/kubeinit ## kubeinit compared with a script of kubeadm commands (EARLIER=PROGRAM: and with another kubeinit); root, 15 minutes
	.ci/deps ip nft && go run ./internal/lab/bench/kube $(if $(EARLIER),-earlier $(EARLIER),-doc $(DOCS)/dev/benchmarks.md)

sim-report: ## convergence and scaling in the simulator, into OUT; up to two hours, less what OUT/sim-figures.jsonl has
	mkdir -p $(OUT) && printf '<!-- generated by make $@: %s -->\n' begin end >$(OUT)/sim-report.md
	go run -buildvcs=true ./internal/lab/sim -report $(OUT)/sim-report.md

sim-real: bin/meshd ## twelve real gateways compared with the simulator's model of them; root, 20 minutes
	.ci/deps ip ping nft && $(NETNS_RUN) ./internal/lab/sim/real -doc $(DOCS)/dev/benchmarks.md

##@ Measurements: NAT traversal, failover, keys, ACLs, OpenVPN

PATHS := .ci/deps ip keepalived nft tayga && $(NETNS_RUN) ./internal/lab/bench/paths -meshd bin/meshd -doc $(DOCS)/dev/benchmarks.md

nat-table: bin/meshd ## NAT traversal for every pair of NAT types; root, minutes
	$(PATHS) $@

bench-failover: bin/meshd ## failover time of relay, gateway, LAN and uplink, 100 times each; root, an idle machine
	$(PATHS) -beside 12 $@

bench-rollover: bin/meshd ## interruption of a transfer during key rotation; root, a minute
	$(PATHS) $@

bench-policy: bin/meshd bin/tools/meshd-0.3.0 ## CPU time with 1,000 ACL rules, beside no policy and 0.3.0; root, a minute
	$(PATHS) $@

openvpn-table: deps ## make openvpn, with its results into INTEROP_LOG; root, minutes
	OPENVPN_TABLE=$(INTEROP_LOG) .ci/tagged openvpn -timeout 30m

##@ Measurements: network emulation

PATHS_BENCH := .ci/deps ip nft && $(NETNS_RUN) ./internal/lab/bench/paths -meshd bin/meshd -doc $(DOCS)/dev/benchmarks.md -beside 6

bench-impair: bin/meshd ## accuracy of emulated latency, loss and rate; root, three minutes
	$(PATHS_BENCH) $@

bench-unimpaired: bin/meshd ## overhead of the impairment hook on other packets; root, three minutes
	$(PATHS_BENCH) $@

bench-netem: bin/meshd ## bench-impair compared with tc netem, in QEMU; root, three minutes
	.ci/deps busybox cpio ip modprobe nft qemu-system-x86_64 && $(STATIC) -o bin/tools/ ./internal/lab/bench/paths
	GUEST_ACCEL=$${GUEST_ACCEL:-icount} GUEST_MEMORY=1024 .ci/guest -p ip -p nft -p tc -f bin/meshd:/meshd -f bin/tools/paths:/paths '/paths -meshd /meshd $@'

bench-replay: bin/meshd bin/tools/etcd ## a recorded network compared with its replay, with etcd in both; root, two minutes
	$(PATHS_BENCH) $@

bin/tools/etcd:
	go -C internal/lab/kubelab/mod/kubernetes134 build -gcflags=all=-dwarf=false -o $(CURDIR)/$@ go.etcd.io/etcd/server/v3

RUNS     ?= 5
COUNTS   ?= 4,20,100
DELAYS   ?= 100ms,300ms,500ms
MANIFEST ?= internal/lab/experiment/deployment.yaml
OUT      ?= results
experiment: bin/meshd bin/kubeinit ## start time of COUNTS containers at DELAYS in a real cluster, RUNS times, into OUT; root, 45 minutes
	.ci/deps ip nft && go run ./internal/lab/experiment -runs $(RUNS) -counts $(COUNTS) -delays $(DELAYS) -manifest $(MANIFEST:examples/experiment/%=internal/lab/experiment/%) -out $(OUT)

SIZES ?= 50 100 200 400 717 1353
planet: ## simulate meshes of SIZES gateways with real-world latencies, into OUT; docs/dev/benchmarks.md gives the durations
	for n in $(SIZES); do GOGC=$${GOGC:-200} go -C internal/lab/demo/whole-planet test -tags crowd -run Growth -timeout 0 -gateways $$n -out $(abspath $(OUT)); done
