package plugin

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

const store = `# Source: store/templates/all.yaml
---
{apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: store}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: store, namespace: "$(planet.namespace)"}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: store}, data: {peer: store-0.$(planet.namespace).svc}}
`

func TestManifestsAreInTheArchive(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		must(t, os.WriteFile("test.yaml", []byte(strings.Replace(experiment, "  runs: 2\n", "  manifests: [store.yaml]\n", 1)), 0o644))
		mustExit(t.Context(), t, newCluster(), 1, "run test.yaml", "test.yaml:5: spec.manifests[0]: ", "store.yaml: no such file")
		must(t, os.WriteFile("store.yaml", []byte(store), 0o644))
		archive := mustRun(t, newCluster(), "test.yaml --set pods=2", "warning: store.yaml:3: PodDisruptionBudget/store is skipped").Archive
		must(t, os.Remove("store.yaml"))
		for _, file := range []string{archive, "test-results/experiment.yaml --set pods=2 --out unpacked"} {
			c := newCluster()
			if mustRun(t, c, file+" -n other --runs 2"); !strings.Contains(c.created[0], "store-0.other.svc") || len(c.objects) > 0 {
				t.Errorf("%s: created %s, and left %v", file, c.created[0], c.objects)
			}
		}
	})
}

func TestRunAcceptsWhatImportWrites(t *testing.T) {
	testwait.Long(t)
	var many strings.Builder
	for a := range 300 {
		for b := range 300 {
			fmt.Fprint(&many, 1+a+2*b, map[bool]string{false: " ", true: "\n"}[b == 299])
		}
	}
	for table, want := range map[string]string{
		"from,to,rtt_ms\nSão Paulo,Zürich,200\nSao Paulo,Zürich,200\n東京,Zürich,200\n_Tromsø.,Zürich,40\n": "app-1,Job/app,1,zurich,",
		many.String(): "app-2,Job/app,2,site3,",
	} {
		inDirectory(t, func(t *testing.T) {
			must(t, os.WriteFile("rtt.csv", []byte(table), 0o644))
			mustExit(t.Context(), t, nil, 1, "import rtt.csv --unit ms -o world.json", "--force")
			mustExit(t.Context(), t, nil, 0, "import rtt.csv --unit ms -o world.json --force")
			mustRun(t, newCluster(), "test.yaml --runs 1 --set pods=3", "warning: Planet: ")
			mustHave(t, "test-results/pods.csv", want)
		})
	}
}
