package local

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func check(file string, text []byte) error {
	e, err := manifest.Parse(file, text, func(path, _ string) ([]byte, error) {
		if file == "test.yaml" {
			return nil, fs.ErrNotExist
		}
		return os.ReadFile(path)
	})
	if err != nil {
		return err
	}
	rendered, err := e.Render(manifest.Input{ID: "id", Image: manifest.BuiltInAgent, Values: e.Combinations()[0], Repetition: 1})
	if err != nil {
		return err
	}
	rendered.Instrument()
	_, err = readObjects(rendered)
	return err
}

func podFile(podFields, containerFields, more string) []byte {
	return fmt.Appendf(nil, `{apiVersion: planetmesh.io/v1alpha2, kind: Experiment, metadata: {name: test}}
---
{apiVersion: v1, kind: Pod, metadata: {name: p, labels: {a: b}}, spec: {containers: [{name: c, image: i, %s}], %s}}
---
%s`, containerFields, podFields, more)
}

var refusals = []struct{ pod, container, more, want string }{
	{pod: "hostNetwork: true", want: "test.yaml:3: Pod/p: the local back end does not support spec.hostNetwork"},
	{pod: "volumes: [{name: v, hostPath: {path: /}}]", want: "spec.volumes[v].hostPath"},
	{pod: "volumes: [{name: ../v}]", want: "want a name"},
	{pod: "volumes: [{name: v, configMap: {name: x}}]", want: "no ConfigMap/x"},
	{pod: "volumes: [{name: v, downwardAPI: {}}]", want: "downwardAPI"},
	{pod: "restartPolicy: Sometimes", want: "spec.restartPolicy"},
	{container: "livenessProbe: {}", want: "spec.containers[c].livenessProbe"},
	{container: "Command: [a]", want: "containers[c].Command"},
	{container: "args: [1]", want: "args[0]: number; want string"},
	{container: "securityContext: {privileged: true, capabilities: {add: [SYS_ADMIN]}}", want: "capabilities.add"},
	{container: "resources: {limits: {cpu: much}}", want: "limits.cpu"},
	{container: "volumeMounts: [{name: v, mountPath: /v}]", want: "volumeMounts[v]"},
	{container: "readinessProbe: {tcpSocket: {port: web}}", want: "want a port"},
	{container: "env: [{name: A, valueFrom: {fieldRef: {fieldPath: x}}}]", want: "fieldPath"},
	{more: "{apiVersion: v1, kind: ServiceAccount, metadata: {name: s}}", want: "test.yaml:5: ServiceAccount/s"},
	{more: "{apiVersion: v1, kind: ConfigMap, metadata: {name: s}, data: {../x: a}}", want: "want a file name"},
	{more: "{apiVersion: v1, kind: Service, metadata: {name: s}, spec: {selector: {a: b}, ports: [{port: 1, targetPort: 2}]}}", want: "targetPort"},
}

func TestFieldsOutsideTheSubsetAreRefusedByName(t *testing.T) {
	for _, c := range refusals {
		if err := check("test.yaml", podFile(c.pod, c.container, c.more)); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func FuzzReadObjects(f *testing.F) {
	for _, c := range refusals {
		f.Add(c.pod, c.container, c.more)
	}
	f.Fuzz(func(_ *testing.T, a, b, c string) { _ = check("test.yaml", podFile(a, b, c)) })
}

func TestExamplesAreInTheSubset(t *testing.T) {
	for _, dir := range []string{"experiments", "studies"} {
		files, _ := filepath.Glob("../../../../examples/" + dir + "/*.yaml")
		if len(files) == 0 {
			t.Fatal("no examples in", dir)
		}
		for _, file := range files {
			text, err := os.ReadFile(file)
			if err := cmp.Or(err, check(file, text)); err != nil && filepath.Base(file) != "start-time.yaml" { // it measures Kubernetes itself
				t.Error(err)
			}
		}
	}
}

func TestExpandFollowsKubernetes(t *testing.T) {
	if got, want := expand("$(A) $$(A) $$$(A) $(B) $A $(", map[string]string{"A": "1"}), "1 $(A) $1 $(B) $A $("; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
