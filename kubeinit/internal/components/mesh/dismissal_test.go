package mesh

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// meshWithWorkerIssuer has the control plane h0 with the root CA key, the worker h1 that kubeinit has appointed, and more workers.
func meshWithWorkerIssuer() (s State) {
	for r := rand.New(rand.NewPCG(1, 0)); len(s.seen) < 3; {
		s = randomMesh(r)
	}
	for i := range s.inv.Hosts[1:] {
		s.inv.Hosts[1+i].Roles = []inventory.Role{inventory.Worker}
	}
	s.seen[0].createdRoot = true
	s.appoint("h1")
	s.seen[1].appointed = true
	return s
}

// afterRestore gives the root CA to the worker h1, and makes h0 a new host.
func afterRestore(s *State) {
	s.seen[0].hasRootKey, s.seen[0].createdRoot, s.seen[0].issuer = false, false, false
	s.seen[1].hasRootKey, s.seen[1].createdRoot, s.seen[1].appointed = true, true, false
}

func TestRootCAIsReplacedOnlyForAWorkerThatKubeinitHasMadeAnIssuer(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(s *State)
		want   string
		warns  bool
	}{
		"appointed by kubeinit":       {func(*State) {}, "h0", true},
		"after a restore":             {afterRestore, "h0", true},
		"another worker is down":      {func(s *State) { s.seen = slices.Delete(s.seen, 2, 3) }, "h0", true},
		"the root CA key is lost":     {func(s *State) { s.seen[0].hasRootKey, s.seen[0].createdRoot = false, false }, "h0", true},
		"appointed by hand":           {func(s *State) { s.seen[1].appointed = false }, "", false},
		"appointed again by hand":     {func(s *State) { s.seen[1].dismissed = true }, "", false},
		"a control plane":             {func(s *State) { s.inv.Hosts[1].Roles = s.inv.Hosts[0].Roles }, "", false},
		"the role has ended":          {func(s *State) { s.seen[1].issuer = false }, "", false},
		"the mesh of another":         {func(s *State) { s.inv.Cluster.Name = "other" }, "", false},
		"the root CA key is offline":  {func(s *State) { s.seen[0].hasRootKey = false }, "", true},
		"another worker by hand":      {func(s *State) { s.appoint("h2") }, "", true},
		"an issuer outside":           {func(s *State) { s.appoint("laptop") }, "", true},
		"an issuer is down":           {func(s *State) { s.appoint("h2"); s.seen[2].status = nil }, "", true},
		"a member would be forgotten": {func(s *State) { s.seen[0].status.Peers = s.seen[0].status.Peers[:2] }, "", true},
	} {
		s := meshWithWorkerIssuer()
		tt.change(&s)
		if got := s.NewRootHost(); got != tt.want || tt.warns != (s.NewRootReason() != "") {
			t.Errorf("%s: the new root CA goes to %q, want %q; the reason is %q", name, got, tt.want, s.NewRootReason())
		}
	}
}

func TestOnlyReplacedKeysThatKubeinitHasCausedAreDeleted(t *testing.T) {
	for name, tt := range map[string]struct {
		change  func(s *State)
		deletes bool
	}{
		"the role has ended":     {func(*State) {}, true},
		"still an issuer":        {func(s *State) { s.seen[1].issuer = true }, false},
		"appointed by hand":      {func(s *State) { s.seen[1].appointed = false }, false},
		"deleted before":         {func(s *State) { s.seen[1].dismissed = true }, false},
		"meshd does not answer":  {func(s *State) { s.seen[1].status, s.seen[1].err = nil, errors.New("down") }, false},
		"the root CA is unknown": {func(s *State) { s.seen[0].hasRootKey = false }, false},
	} {
		s := meshWithWorkerIssuer()
		s.seen[1].issuer = false
		tt.change(&s)
		// Without a rule for the command, the fake host fails it. Other hosts have no connection.
		s.hosts = map[string]host.Host{"h1": hosttest.NewFake("h1")}
		if err := s.DeleteWorkerKeys(t.Context()); (err != nil) != tt.deletes {
			t.Errorf("%s: %v, want a deletion: %t", name, err, tt.deletes)
		}
	}
}
