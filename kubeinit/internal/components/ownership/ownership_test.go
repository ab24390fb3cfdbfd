package ownership

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// released is a journal as 0.2.0 writes it, reduced to two steps.
const released = `{"seq":1,"kind":"intent","step":"proxy/h/hosts"}
{"seq":1,"kind":"before","before":{"type":"block","name":"/etc/hosts","mark":"kubeinit %s"}}
{"seq":1,"kind":"done"}
{"seq":2,"kind":"intent","step":"join/h/kubeadm"}
{"seq":2,"kind":"before","before":{"type":"command","name":"kubeadm join","commands":[["sh","-c","true"]]}}
{"seq":2,"kind":"done"}
`

func TestHostsOfOtherClustersAreConflicts(t *testing.T) {
	ours, theirs := kubetest.NewCA(t).PEM(), kubetest.NewCA(t).PEM()
	old := func(name string) string { return fmt.Sprintf(released, name) }
	claimed := func(name string, ca []byte) string {
		return old(name) + fmt.Sprintf(`{"seq":2,"kind":"before","before":{"type":"command","name":"cluster %s","mark":%q}}`+"\n", name, Hashes(ca)[0])
	}
	for _, tt := range []struct {
		name, journal string
		ca            []byte
		want          string
	}{
		{"empty", "", nil, ""},
		{"ours", claimed("planet", ours), ours, ""},
		{"ours, of 0.2.0", old("planet"), ours, ""},
		{"ours, during a CA rotation", claimed("planet", ours), slices.Concat(theirs, ours), ""},
		{"reset by hand", claimed("planet", theirs), nil, ""},
		{"another node", strings.ReplaceAll(claimed("planet", ours), "/h/", "/db7/"), ours, "as the node db7"},
		{"another node, of 0.2.0", strings.ReplaceAll(old("planet"), "/h/", "/db7/"), ours, "as the node db7"},
		{"reset by hand, then renamed", strings.ReplaceAll(old("planet"), "/h/", "/db7/"), nil, ""},
		{"no journal", "", theirs, "has files of another cluster"},
		{"only in the mesh", `{"seq":1,"kind":"intent","step":"mesh/h/membership"}` + "\n", theirs, "has files of another cluster"},
		{"rolled back, then used by another cluster", old("planet") + `{"seq":2,"kind":"undone"}` + "\n", theirs, "has files of another cluster"},
		{"another name", claimed("moon", theirs), theirs, "belongs to the cluster moon"},
		{"another name, of 0.2.0", old("moon"), theirs, "belongs to the cluster moon"},
		{"same name", claimed("planet", theirs), theirs, "its CA differs"},
		{"same name, of 0.2.0", old("planet"), theirs, "its CA differs"},
		{"moved to another cluster by hand", claimed("planet", ours), theirs, "has another CA"},
	} {
		for _, subject := range []string{"master01", "node01"} {
			hosts := map[string]host.Host{}
			for _, name := range []string{"master01", "master02", "node01", "node02"} {
				m, text, ca := actiontest.New(name), claimed("planet", ours), ours
				if name == subject {
					text, ca = tt.journal, tt.ca
				}
				if m.Put(journal.File, strings.ReplaceAll(text, "/h/", "/"+name+"/"), 0o600, 0, 0); ca != nil {
					m.Put(CAFile, string(ca), 0o644, 0, 0)
				}
				hosts[name] = m
			}
			c, err := Inspect(t.Context(), kubetest.Inventory(t), hosts)
			if err != nil {
				t.Fatal(err)
			}
			got := c.Conflicts()
			if tt.want == "" && len(got) == 0 || tt.want != "" && len(got) == 1 && got[0].Host == subject && strings.Contains(got[0].Text, tt.want) {
				continue
			}
			t.Errorf("%s, %s: %d conflicts, want %q", subject, tt.name, len(got), tt.want)
		}
	}
}
