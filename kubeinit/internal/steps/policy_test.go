package steps

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kubeadm"
)

func TestDNSOfTheOwnZoneIsAskedForAsTheVersionKnowsIt(t *testing.T) {
	for version, want := range map[string]string{"v1.34.4": "PreferClose", "v1.35.0": "PreferSameZone", "v1.37.2": "PreferSameZone"} {
		v, err := kubeadm.ParseVersion(version)
		if err != nil {
			t.Fatal(err)
		}
		o := (&builder{cluster: kubeadm.Cluster{Version: v}}).nearDNS().(*objects)
		if !strings.Contains(string(o.text), `"spec":{"trafficDistribution":"`+want+`"}`) {
			t.Errorf("%s: %s", version, o.text)
		}
	}
}

func TestOnlyAnObjectThatChangesIsLookedAtAgain(t *testing.T) {
	const wanted, written = "@@ -9,0 +10 @@\n+    zone: a\n", "@@ -12 +12 @@\n-  resourceVersion: \"7\"\n+  resourceVersion: \"8\"\n"
	for name, tt := range map[string]struct {
		said           []string // by kubectl diff, the last for ever
		changes, looks int
	}{
		"as it shall be":        {[]string{""}, 0, 1},
		"differs":               {[]string{wanted}, 1, 1},
		"its status changed":    {[]string{written, ""}, 0, 2},
		"changed and differs":   {[]string{wanted + written, wanted}, 1, 2},
		"never stops to change": {[]string{written}, 1, diffTries},
	} {
		synctest.Test(t, func(t *testing.T) {
			h, looks := host.NewFake("master01"), 0
			if err := h.WriteFile(t.Context(), adminConf, nil, 0o600); err != nil {
				t.Fatal(err)
			}
			h.OnOutput("kubectl *", "ok")
			h.On("kubectl * diff *", func(context.Context, host.Call) host.Result {
				looks++
				said := tt.said[min(looks, len(tt.said))-1]
				return host.Result{Stdout: said, Code: min(len(said), 1)}
			})
			changes, err := (&objects{access: &access{planes: []host.Host{h}}}).Observe(t.Context(), h)
			if err != nil || len(changes) != tt.changes || looks != tt.looks {
				t.Errorf("%s: %v, %v after %d looks", name, changes, err, looks)
			}
		})
	}
}
