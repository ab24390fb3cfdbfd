package steps

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestDNSOfTheOwnZoneIsAskedForAsTheVersionKnowsIt(t *testing.T) {
	for version, want := range map[string]string{"v1.34.4": "PreferClose", "v1.35.0": "PreferSameZone", "v1.37.2": "PreferSameZone"} {
		v, err := kubeadm.ParseVersion(version)
		if err != nil {
			t.Fatal(err)
		}
		o := (&Builder{cluster: kubeadm.Cluster{Version: v}}).ZoneLocalDNS().(*objects)
		if !strings.Contains(string(o.text), `"spec":{"trafficDistribution":"`+want+`"}`) {
			t.Errorf("%s: %s", version, o.text)
		}
	}
}

func TestOnlyAChangedObjectIsReadAgain(t *testing.T) {
	const wanted, written = "@@ -9,0 +10 @@\n+    zone: a\n", "@@ -12 +12 @@\n-  resourceVersion: \"7\"\n+  resourceVersion: \"8\"\n"
	for name, tt := range map[string]struct {
		said           []string // by kubectl diff, the last for ever
		changes, reads int
	}{
		"as it shall be":        {[]string{""}, 0, 1},
		"differs":               {[]string{wanted}, 1, 1},
		"its status changed":    {[]string{written, ""}, 0, 2},
		"changed and differs":   {[]string{wanted + written, wanted}, 1, 2},
		"never stops to change": {[]string{written}, 1, diffTries},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, reads := hosttest.NewFake("master01"), 0
			if err := h.WriteFile(t.Context(), kube.AdminConf, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			h.OnOutput("kubectl *", "ok")
			h.On("kubectl * diff *", func(context.Context, hosttest.Call) hosttest.Result {
				reads++
				said := tt.said[min(reads, len(tt.said))-1]
				return hosttest.Result{Stdout: said, Code: min(len(said), 1)}
			})
			changes, err := (&objects{api: kube.NewClient(kubetest.Planes(h))}).Observe(t.Context(), h)
			if err != nil || len(changes) != tt.changes || reads != tt.reads {
				t.Errorf("%s: %v, %v after %d reads", name, changes, err, reads)
			}
		})
	}
}

func TestOnlyOneControlPlaneHasNoStepForItsLeader(t *testing.T) {
	in := newInput(t, func(inv *inventory.Inventory) {
		for i := range inv.Hosts {
			if name := inv.Hosts[i].Name; name == "master02" || name == "master03" {
				inv.Hosts[i].Roles = []inventory.Role{inventory.Worker}
			}
		}
	})
	for _, s := range mustAll(t, in) {
		if strings.HasSuffix(s.ID, "/etcd-leader") {
			t.Error(s.ID)
		}
	}
}
