package etcd

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

func TestHostThatIsCalledDeadMustShowNoSignOfLife(t *testing.T) {
	for name, tt := range map[string]struct {
		members, ready string
		renews         bool
		want           string
	}{
		"long dead":    {ready: "Unknown", want: "<nil>"},
		"just died":    {ready: "True", want: "<nil>"},
		"kubelet runs": {ready: "True", renews: true, want: "renews its Lease"},
		"etcd runs":    {ready: "Unknown", members: `,{"Status":{"header":{"member_id":2}}}`, want: "etcd member answers"},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := kubetest.NewPlane(t, "m1")
			f.OnOutput("kubectl * member list -w json", `{"members":[{"ID":1,"name":"m1"},{"ID":2,"name":"m2"}]}`)
			f.OnOutput("kubectl * endpoint status *", `[{"Status":{"header":{"member_id":1}}}`+tt.members+`]`)
			f.OnOutput("kubectl * get node m2 *", `{"status":{"conditions":[{"type":"Ready","status":"`+tt.ready+`"}]}}`)
			f.On("kubectl * get lease m2 *", func(context.Context, hosttest.Call) hosttest.Result {
				if tt.renews {
					return hosttest.Result{Stdout: time.Now().Truncate(10 * time.Second).String()}
				}
				return hosttest.Result{Stdout: "yesterday"}
			})
			if got := fmt.Sprint(CheckDead(t.Context(), kube.NewClient(kubetest.Planes(f)), []string{"m2"})); !strings.Contains(got, tt.want) {
				t.Errorf("%s: got %s, want %s", name, got, tt.want)
			}
		})
	}
}
