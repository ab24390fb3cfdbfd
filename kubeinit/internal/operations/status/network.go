package status

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/verify"
)

// ensureProgram returns the path of kubeinit on a host. If apply has not installed this build, ensureProgram uploads a
// copy, which the caller must remove. The copy has a random name, so that a concurrent apply cannot come to depend on it.
func ensureProgram(ctx context.Context, h host.Host, p steps.Program) (string, error) {
	if p.Open == nil {
		return "", errors.New("this workstation has no kubeinit for the node's CPU architecture")
	}
	if _, err := h.Stat(ctx, p.Path()); !errors.Is(err, fs.ErrNotExist) {
		return p.Path(), err
	}
	content, err := p.Open()
	if err != nil {
		return "", err
	}
	defer content.Close()
	file := journal.Dir + "/status-" + rand.Text()
	return file, h.Upload(ctx, file, content, p.Size, 0o700)
}

// checkNetwork tests the pod network and the Services, with the same tests that end kubeinit apply. The tests run the
// kubeinit binary on each node. A node takes part if it is ready, is listed, reaches the API and has a pod range.
func (k *checker) checkNetwork(ctx context.Context) {
	if k.Decisions == nil {
		const text = "the pod network and DNS were not tested: no control plane has a readable " + kube.DecisionsFile
		k.add(check.NotChecked, warning, "", text, k.kubeinit("apply"))
		return
	}
	programs := k.ensurePrograms(ctx)
	defer k.removeCopies(context.WithoutCancel(ctx), programs)
	// The tests get an inventory without the nodes that do not take part.
	inv := *k.Inventory
	inv.Hosts = slices.DeleteFunc(slices.Clone(inv.Hosts), func(h inventory.Host) bool { return h.IsNode() && programs[h.Name] == "" })
	pods, services := verify.Once(ctx, verify.Config{
		Inventory: &inv, Decisions: *k.Decisions, Hosts: k.Hosts, API: k.api, Program: func(name string) string { return programs[name] },
		Warn: func(text string) { k.add(check.NotChecked, warning, "", text, "none, if that was intended") },
	})
	k.addErrors(check.PodNetwork, pods)
	k.addErrors(check.Service, services)
}

// ensurePrograms returns the path of kubeinit on each node that takes part in the tests. It asks all nodes at once.
func (k *checker) ensurePrograms(ctx context.Context) map[string]string {
	// A node that is not usable is left out. If that is a fault, checkNode reports it.
	usable := slices.DeleteFunc(slices.Clone(k.state.Nodes), func(n Node) bool { return !n.Ready || !n.Listed || n.EndpointError != "" })
	isFinished := func(n Node) bool { return k.Decisions.NodeRanges[n.Name].IsValid() }
	files, errs := make([]string, len(usable)), make([]error, len(usable))
	var wg sync.WaitGroup
	for i, n := range usable {
		if isFinished(n) {
			wg.Go(func() { files[i], errs[i] = ensureProgram(ctx, k.Hosts[n.Name], k.Programs[n.Name]) })
		}
	}
	wg.Wait()
	programs := map[string]string{}
	for i, n := range usable {
		untested := "the pod network and DNS were not tested on " + n.Name
		switch {
		case !isFinished(n):
			k.add(check.NotChecked, warning, n.Name, untested+", which apply has not finished", k.kubeinit("apply"))
		case errs[i] != nil:
			k.add(check.NotChecked, warning, n.Name, fmt.Sprintf("%s: %v", untested, errs[i]), k.kubeinit("apply"))
		default:
			programs[n.Name] = files[i]
		}
	}
	return programs
}

// removeCopies removes those programs that ensureProgram has uploaded.
func (k *checker) removeCopies(ctx context.Context, programs map[string]string) {
	var wg sync.WaitGroup
	for name, file := range programs {
		if file != k.Programs[name].Path() {
			wg.Go(func() { _ = k.Hosts[name].Remove(ctx, file) }) // reset removes a copy that stays
		}
	}
	wg.Wait()
}

// addErrors adds a finding for err, or for each error in err if it is a result of errors.Join. It adds nothing for nil.
func (k *checker) addErrors(id check.Check, err error) {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		for _, one := range joined.Unwrap() {
			k.addErrors(id, one)
		}
	} else if hinted, ok := errors.AsType[*cli.Error](err); ok {
		k.add(id, fault, "", err.Error(), k.kubeinit("apply")+shellComment+"if that fails: "+hinted.Hint)
	} else if err != nil {
		k.add(id, fault, "", err.Error(), k.kubeinit("apply"))
	}
}
