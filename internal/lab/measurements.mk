# Benchmarks and experiments, included by the Makefile. Most rewrite a table in docs/dev/benchmarks.md;
# DOCS=DIR names a copy to write to. These targets are no promise to users: see CONTRIBUTING.md.

##@ Measurements: throughput and CPU

bench: deps ## throughput, CPU time and latency compared with other tunnels and the last release (SECTIONS=lan,cpu,bloated,long,cores; EARLIER=PROGRAM: with that meshd instead); root, about 30 minutes
	$(if $(EARLIER),,.ci/release meshd $$(.ci/release | tail -n 1) bin/tools/meshd-released)
	$(NETNS_RUN) ./internal/lab/bench $(if $(SECTIONS),-sections $(SECTIONS)) $(if $(EARLIER),-earlier $(EARLIER),-earlier bin/tools/meshd-released -out $(DOCS)/dev/benchmarks.md)

bench-openvpn: deps ## our OpenVPN endpoint and server compared with OpenVPN (SECTIONS=lan,server); root, minutes
	$(NETNS_RUN) ./internal/lab/bench -out $(DOCS)/dev/benchmarks.md -suite endpoint $(if $(SECTIONS),-sections $(SECTIONS))

bench-embed: ## the Go library compared with wireguard-go's netstack and tsnet; root, four minutes once they are built
	.ci/deps ip nft && $(STATIC) -o bin/tools/embed/ ./internal/lab/bench/embed/planetmesh
	cd internal/lab/bench/embed/rivals && $(STATIC) -o $(CURDIR)/bin/tools/embed/ ./...
	$(NETNS_RUN) ./internal/lab/bench/embed -doc $(DOCS)/dev/benchmarks.md

bench-crowd: bin/meshd ## memory and CPU time of a meshd with 1,000 idle peers; root, four minutes
	.ci/deps ip nft && $(WITH_MESHD) $(NETNS_TEST) -tags crowd -run '^$$' -bench Crowd -benchtime 1x -timeout 20m ./overlay

bench-testbed: $(if $(LOCAL),bin/kubectl-planet,native) ## cost of 5 to 200 local pods (LOCAL=1: only that), accuracy of rates and of a Planet on a cluster, agreement of both back ends; root, an idle machine, 30 minutes
	go run ./internal/lab/demo/experiment -pods '5 20 50 100 200'
ifndef LOCAL
	.ci/deps ip nft && $(NETNS_TEST) -tags integration -run '^$$' -bench HostRate -benchtime 1x ./internal/testbed/podshaper
	$(TESTBED_TEST) -run '^$$' -bench . -benchtime 1x
	$(MAKE) e2e-studies TESTFLAGS="-only 'etcd|transfer|gossip'"
endif

# go test would print a line of its own after the summary.
bench-fleet: ## LEAVES (2000) simulated leaves behind NATs call ten replicas, while replicas and gateways are killed; 13 CPU minutes
	go test -c -tags crowd -o bin/tools/fleet.test ./internal/lab/bench/fleet
	bin/tools/fleet.test -test.v -test.run VirtualFleet $(if $(LEAVES),-leaves $(LEAVES),-doc $(DOCS)/dev/benchmarks.md)

bench-fleet-real: ## bench-fleet in real time, with 200 leaves behind one NAT in network namespaces; root, three minutes
	.ci/deps ip nft && go test -c -tags crowd -o bin/tools/fleet.test ./internal/lab/bench/fleet
	.ci/netadmin bin/tools/fleet.test -test.v -test.run RealFleet -leaves 200 -doc $(DOCS)/dev/benchmarks.md

bench-kube: bin/meshd bin/kubeinit ## kubeinit compared with a script of kubeadm commands (EARLIER=PROGRAM: and with another kubeinit); root, 15 minutes
	.ci/deps ip nft && go run ./internal/lab/bench/kube $(if $(EARLIER),-earlier $(EARLIER),-doc $(DOCS)/dev/benchmarks.md)

sim-real: bin/meshd ## twelve real gateways compared with the simulator's model of them; root, 20 minutes
	.ci/deps ip ping nft && $(NETNS_RUN) ./internal/lab/sim/real -doc $(DOCS)/dev/benchmarks.md

##@ Measurements: NAT traversal, failover, OpenVPN

PATHS := .ci/deps ip keepalived nft tayga && $(NETNS_RUN) ./internal/lab/bench/paths -meshd bin/meshd -doc $(DOCS)/dev/benchmarks.md

nat-table: bin/meshd ## NAT traversal for every pair of NAT types; root, minutes
	$(PATHS) $@

bench-failover: bin/meshd ## failover time of relay, gateway, LAN and uplink, 100 times each; root, an idle machine
	$(PATHS) -beside 12 $@

openvpn-table: deps ## make openvpn, with its results into INTEROP_LOG; root, minutes
	OPENVPN_TABLE=$(INTEROP_LOG) .ci/tagged openvpn -timeout 30m

##@ Measurements: network emulation

RUNS     ?= 5
COUNTS   ?= 4,20,100
DELAYS   ?= 100ms,300ms,500ms
MANIFEST ?= internal/lab/experiment/deployment.yaml
OUT      ?= results
experiment: bin/meshd bin/kubeinit ## start time of COUNTS containers at DELAYS in a real cluster, RUNS times, into OUT; root, 45 minutes
	.ci/deps ip nft && go run ./internal/lab/experiment -runs $(RUNS) -counts $(COUNTS) -delays $(DELAYS) -manifest $(MANIFEST:examples/experiment/%=internal/lab/experiment/%) -out $(OUT)

SIZES ?= 50 100 200 400 717 1353
planet: ## simulate meshes of SIZES gateways with real-world latencies, into OUT; the largest size needs about an hour and 18 GiB, with GOMEMLIMIT=17300MiB
	for n in $(SIZES); do GOGC=$${GOGC:-200} go -C internal/lab/demo/whole-planet test -tags crowd -run Growth -timeout 0 -gateways $$n -out $(abspath $(OUT)); done
