package etcd

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestDefragmentationSparesTheLeaderAndClearsOnlyNoSpace(t *testing.T) {
	const defrag = "etcd-m2 defrag; etcd-m1 defrag"
	for fields, want := range map[string]string{
		`"dbSize":5`:                 defrag,
		`"errors":["alarm:NOSPACE"]`: "etcd-m1 compact --physical 7; " + defrag + "; etcd-m1 alarm disarm",
		`"errors":["alarm:NOSPACE"],"dbSize":9,"dbSizeQuota":8`: "etcd-m1 compact --physical 7; " + defrag + "; failed",
		`"errors":["alarm:NOSPACE","alarm:CORRUPT"]`:            "failed",
	} {
		f := kubetest.NewPlane(t, "m1")
		f.OnOutput("kubectl * member list -w json", `{"members":[{"ID":1,"name":"m1"},{"ID":2,"name":"m2"}]}`)
		f.OnOutput("kubectl * endpoint status *", `[{"Status":{"header":{"member_id":1,"revision":7},"leader":1}},{"Status":{"header":{"member_id":2},"leader":1,`+fields+`}}]`)
		var did []string
		f.On("kubectl * --command-timeout=10m *", func(_ context.Context, c hosttest.Call) hosttest.Result {
			did = append(did, c.Args[slices.Index(c.Args, "exec")+1]+" "+strings.Join(c.Args[slices.Index(c.Args, "--command-timeout=10m")+1:], " "))
			return hosttest.Result{}
		})
		inv, hosts, _ := kubetest.Planes(f)
		if Defragment(t.Context(), inv, hosts, func(string) {}) != nil {
			did = append(did, "failed")
		}
		if got := strings.Join(did, "; "); got != want {
			t.Errorf("%s: got %q, want %q", fields, got, want)
		}
	}
}

func TestQuotaNearTheSizeOfTheDatabaseIsRefused(t *testing.T) {
	f := kubetest.NewPlane(t, "m1")
	if err := errors.Join(f.WriteFile(t.Context(), Database, make([]byte, 950), 0o600),
		f.WriteFile(t.Context(), manifestFile, []byte("    - etcd\n    - --quota-backend-bytes=900\n"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for quota, refused := range map[string]bool{"500": true, "1000": true, "900": false, "2000": false} {
		e := &etcdTimers{flags: map[string]string{"quota-backend-bytes": quota}}
		if _, err := e.Observe(t.Context(), f); (err != nil) != refused || refused && e.set(t.Context(), f) == nil {
			t.Errorf("a quota of %s: %v", quota, err)
		}
	}
}
