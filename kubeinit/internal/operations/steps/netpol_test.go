package steps

import (
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

const (
	engineStep  = "policy/master01/" + engine
	refusalStep = "policy/master01/" + refusal
	queueStep   = "policy/node01/policies-service"
)

// needsByStep returns the dependencies of the steps of an input.
func needsByStep(t *testing.T, in Input) map[string][]string {
	t.Helper()
	needs := map[string][]string{}
	for _, s := range mustAll(t, in) {
		needs[s.ID] = s.Needs
	}
	return needs
}

// assertOrder checks that each step waits for the step before it.
func assertOrder(t *testing.T, needs map[string][]string, ids ...string) {
	t.Helper()
	for i, id := range ids[1:] {
		if !slices.Contains(needs[id], ids[i]) {
			t.Errorf("%s waits for %v, want %s", id, needs[id], ids[i])
		}
	}
}

func enforcePolicies(inv *inventory.Inventory) { inv.Cluster.NetworkPolicy = true }

func TestPoliciesAreAcceptedOnlyWhenEveryNodeFailsClosed(t *testing.T) {
	in := newInput(t, enforcePolicies)
	in.NotJoined = map[string]bool{"node02": true}
	needs := needsByStep(t, in)
	assertOrder(t, needs, engineStep, queueStep, refusalStep)
	if _, found := needs[string(phase.Prepare)+"/node02/policies-service"]; !found {
		t.Error("a new node can start a pod before it fails closed")
	}
}

func TestRunningPodsAreNotCutOffByARunThatInstallsNoEngine(t *testing.T) {
	in := newInput(t, enforcePolicies)
	in.Skipped = map[string]bool{"master01": true}
	if _, found := needsByStep(t, in)[queueStep]; found {
		t.Errorf("the run has %s", queueStep)
	}
}

func TestEngineIsRemovedOnlyWhenNoNodeNeedsIt(t *testing.T) {
	in := newInput(t, nil)
	for _, f := range podnet.PolicyFiles() {
		if err := in.Hosts["node01"].WriteFile(t.Context(), f.Path, f.Data, f.Mode); err != nil {
			t.Fatal(err)
		}
	}
	var err error
	if in.QueuesConnections, err = FindPolicyServices(t.Context(), in.Inventory, in.Hosts); err != nil {
		t.Fatal(err)
	}
	assertOrder(t, needsByStep(t, in), refusalStep, queueStep, engineStep, "policy/node01/engine-table")

	in.Skipped = map[string]bool{"node02": true}
	if _, found := needsByStep(t, in)[engineStep]; found {
		t.Error("the engine is removed while a node is skipped")
	}
	if _, found := needsByStep(t, newLending(t))[engineStep]; found {
		t.Error("the engine is removed while a node is lent")
	}
}

func TestLentNodeFailsClosedBeforeItJoins(t *testing.T) {
	in := newLending(t)
	enforcePolicies(in.Inventory)
	all, err := ownerSteps(invitationText(t, in, "lab7"))
	if err != nil {
		t.Fatal(err)
	}
	if !slices.ContainsFunc(all, func(s phase.Step) bool { return s.ID == "prepare/lab7/policies-service" }) {
		t.Error("a lent node allows all traffic while its engine is down")
	}
}
