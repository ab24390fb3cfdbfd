package quota

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"path"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
)

// api answers with the next items of each resource, and repeats the last. A resource without items is forbidden.
type api map[string][]string

func (a api) Run(_ context.Context, _ io.Reader, stdout io.Writer, args ...string) (string, error) {
	resource, answer := path.Base(args[len(args)-1]), `{"clusters": [{}], "contexts": [{}]}`
	if items := a[resource]; len(items) > 0 {
		answer, a[resource] = `{"items": [`+items[0]+`]}`, items[min(1, len(items)-1):]
	} else if resource != "--output=json" {
		return "", errors.New("Error from server (Forbidden): no")
	}
	_, err := io.WriteString(stdout, answer)
	return "", err
}

func TestCheck(t *testing.T) {
	const (
		defaults = `{"spec": {"limits": [{"type": "Container", "default": {"cpu": "100m", "memory": "128Mi"}, "defaultRequest": {"cpu": "10m"}}]}}`
		job      = `{"apiVersion": "batch/v1", "kind": "Job", "spec": {"parallelism": 6, "template": {"spec": {"containers": [{}, {"resources": {"limits": {"cpu": 0.3}}}]}}}}`
		inits    = `{"kind": "Pod", "spec": {"containers": [{}], "initContainers": [{"resources": {"limits": {"memory": "1Gi"}}}, {"restartPolicy": "Always"}, {"resources": {"limits": {"cpu": "1"}}}]}}`
		set      = `{"kind": "StatefulSet", "spec": {"replicas": 3, "template": {}, "volumeClaimTemplates": [{"spec": {"resources": {"requests": {"storage": "1G"}}}}]}}`
		claim    = `{"kind": "PersistentVolumeClaim", "spec": {"resources": {"requests": {"storage": "1G"}}}}`
	)
	quota := func(hard, used string) string {
		return `{"metadata": {"name": "q"}, "spec": {"hard": {` + hard + `}}, "status": {"used": {` + used + `}}}`
	}
	busy := quota(`"pods": "6"`, `"pods": "1"`)
	for name, c := range map[string]struct {
		quotas        []string
		objects, want string
	}{
		"forbidden":           {nil, job, ""},
		"no quota":            {[]string{""}, job, ""},
		"exact fit":           {[]string{quota(`"limits.cpu": "2400m", "limits.memory": "1536Mi", "secrets": "0"`, `"secrets": "1"`)}, job, ""},
		"default limits":      {[]string{quota(`"limits.cpu": "2"`, ``)}, job, "limits.cpu: the run needs 2400m, ResourceQuota q allows 2, and 0 is in use\nuse fewer pods or lower resources in their containers (a container without limits counts for cpu 100m and memory 128Mi)"},
		"request from limit":  {[]string{quota(`"cpu": "1"`, ``)}, job, "cpu: the run needs 1860m"},
		"init container":      {[]string{quota(`"limits.memory": "512Mi"`, ``)}, inits, "needs 1Gi,"},
		"native sidecar":      {[]string{quota(`"limits.cpu": "1"`, ``)}, inits, "needs 1100m,"},
		"storage":             {[]string{quota(`"requests.storage": "3G"`, ``)}, set + "," + claim, "needs 4G,"},
		"claims":              {[]string{quota(`"persistentvolumeclaims": "3"`, ``)}, set + "," + claim, "needs 4,"},
		"objects":             {[]string{quota(`"count/jobs.batch": "1"`, ``)}, job + "," + job, "needs 2,"},
		"in use":              {[]string{busy}, job, "allows 6, and 1 is in use\ndelete other objects"},
		"usage that lags":     {[]string{busy, quota(`"pods": "6"`, ``)}, job, ""},
		"no request":          {[]string{quota(`"memory": "8Gi"`, ``)}, job, "a container has no resources.requests.memory"},
		"scope":               {[]string{`{"spec": {"hard": {"pods": "0"}, "scopes": ["BestEffort"]}}`}, job, ""},
		"an invalid quantity": {[]string{busy}, `{"kind": "Pod", "metadata": {"name": "p"}, "spec": {"containers": [{"resources": {"limits": {"memory": "1GB"}}}]}}`, `Pod/p: "1GB" is not a quantity`},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, err := kubectl.Open(t.Context(), api{"resourcequotas": c.quotas, "limitranges": {defaults}}, kubectl.Options{}, io.Discard)
			if err != nil {
				t.Fatal(err)
			}
			var got string
			if err := Check(t.Context(), client, nil, []byte(`{"items": [`+c.objects+`]}`)); err != nil {
				got = err.Error()
				if hinted, ok := errors.AsType[*cli.Error](err); ok {
					got += "\n" + hinted.Hint
				}
			}
			if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
				t.Errorf("%s: %q, want %q", name, got, c.want)
			}
		})
	}
}

func TestQuantities(t *testing.T) {
	for text, want := range map[string]Quantity{`"100m"`: 100, `1.5`: 1500, `"1e3"`: 1e6, `"1E"`: 1e21, `"1.5Ki"`: 1536e3, `"+2k"`: 2e6, `".5"`: 500, `null`: 0} {
		var got Quantity
		if err := json.Unmarshal([]byte(text), &got); err != nil || got != want {
			t.Errorf("%s: %v, %v; want %v", text, got, err, want)
		}
	}
}
