package etcd

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube/kubetest"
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
