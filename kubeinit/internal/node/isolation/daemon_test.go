package isolation

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"os"
	"testing"
)

// fakeNodes has the annotations that Annotate has set.
type fakeNodes map[string]string

func (n fakeNodes) Watch(ctx context.Context, changed func(map[string]string)) error {
	changed(maps.Clone(n))
	<-ctx.Done()
	return ctx.Err()
}

func (n fakeNodes) Annotate(_ context.Context, node, value string) error {
	n[node] = value
	return nil
}

// newDaemon returns a daemon whose node has a pod of alice, 10.128.16.7, and one of bob, 10.128.16.8.
func newDaemon(t *testing.T, nodes Nodes) (*Daemon, *fakeKernel) {
	t.Helper()
	dir, err := os.MkdirTemp("", "isolation") // the path of a socket must be short
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	k := &fakeKernel{}
	table := NewTable(newConfig(), dir, k)
	mustCall(t, table, "ADD", "a", "tenant-alice", 7)
	mustCall(t, table, "ADD", "b", "tenant-bob", 8)
	return NewDaemon(table, nodes, slog.New(slog.DiscardHandler)), k
}

const aliceReaches = "ip saddr { 10.128.16.7 } ip daddr { 10.128.16.7, 10.128.32.9 } accept"

func TestOtherNodesAddOnlyPodAddressesThatAreNotHere(t *testing.T) {
	d, k := newDaemon(t, fakeNodes{})
	d.annotations = map[string]string{
		"node01":  `{"tenant-alice":["10.128.16.99"]}`, // outdated
		"node02":  `{"tenant-alice":["10.128.32.9"],"tenant-bob":["10.128.32.10"]}`,
		"hostile": `{"tenant-alice":["192.168.20.1","10.128.16.8","fd00:128::1%x } accept"]}`,
		"broken":  `{"tenant-alice":`,
	}
	if err := d.reconcile(t.Context(), false); err != nil || !k.has(aliceReaches) || k.has("fd00:128::1") {
		t.Errorf("got %v and\n%s", err, k.rules)
	}
}

func TestRulesComeBackAfterAFlushWithoutTheAPI(t *testing.T) {
	d, k := newDaemon(t, fakeNodes{})
	d.annotations = map[string]string{"node02": `{"tenant-alice":["10.128.32.9"]}`}
	if err := d.reconcile(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	k.rules = ""
	restarted := NewDaemon(d.table, fakeNodes{}, d.log)
	if err := restarted.reconcile(t.Context(), true); err != nil || !k.has(aliceReaches) {
		t.Errorf("got %v and\n%s", err, k.rules)
	}
}

func TestNodeThatCannotLoadRulesDoesNotReportIsolation(t *testing.T) {
	nodes := fakeNodes{}
	d := NewDaemon(NewTable(newConfig(), t.TempDir(), &fakeKernel{err: errors.New("no nf_tables")}), nodes, slog.New(slog.DiscardHandler))
	d.annotations = map[string]string{"node01": ""}
	if err := d.reconcile(t.Context(), true); err == nil || len(nodes) > 0 {
		t.Errorf("got %v, annotations %v", err, nodes)
	}
}

// publishing passes on what the daemon publishes.
type publishing struct {
	fakeNodes
	values chan string
}

func (p publishing) Annotate(ctx context.Context, _, value string) error {
	select {
	case p.values <- value:
	case <-ctx.Done():
	}
	return nil
}

func TestDaemonPublishesPodsAsTheyComeAndGo(t *testing.T) {
	nodes := publishing{fakeNodes{"node01": ""}, make(chan string)}
	d, _ := newDaemon(t, nodes)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- d.Run(ctx) }()
	await := func(want string) {
		for {
			select {
			case err := <-done:
				t.Fatalf("the daemon has ended: %v", err)
			case got := <-nodes.values:
				if got == want {
					return
				}
			}
		}
	}
	await(`{"tenant-alice":["10.128.16.7"],"tenant-bob":["10.128.16.8"]}`)
	mustCall(t, d.table, "DEL", "b", "tenant-bob", 8)
	await(`{"tenant-alice":["10.128.16.7"]}`)
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
