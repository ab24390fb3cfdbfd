package manifest

import "testing"

// A stored results directory resumes only if its experiment keeps its hash. Releases 0.5.0 and 0.6.0 computed these hashes.
func TestStoredExperimentsKeepTheirHashes(t *testing.T) {
	for want, text := range map[string]string{
		"7926f519d36e2769853cc59653bb1c3dbe63673d3273fed7c792ca9d3f037f69": `
{apiVersion: planetmesh.io/v1alpha3, kind: Experiment, metadata: {name: test},
  spec: {duration: 1m, barriers: {b: 1}, events: [
  {at: 1s, every: 2s, until: 9s, action: kill, metric: leader, for: 1s}, {after: b, action: partition, pods: app-0}]}}
---
{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: w}, spec: {sites: [{name: a}, {name: b}], partitions: [{sites: [a]}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {parallelism: 2, template: {spec: {
  containers: [{name: c, image: $(planet.host), command: [sh]}]}}}}`,
		"a77dcc03ea7f553d9047a46ce138caec813afb24143387320533d81cb1ddcdce": `
{apiVersion: planetmesh.io/v1alpha4, kind: Experiment, metadata: {name: test},
  spec: {duration: 1s, retries: 0, captures: [{pods: app-0, snapLength: 200}], entrypoints: {other: [serve, -v]}}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {parallelism: 2, template: {spec: {
  restartPolicy: Never, containers: [{name: c, image: $(planet.image), args: [echo]}]}}}}`,
	} {
		e, err := Parse("test.yaml", []byte(text), nil)
		if err != nil {
			t.Fatal(err)
		}
		if checked, err := e.Check(); checked.Hash != want {
			t.Errorf("%s: the hash is %s, want %s: %v", e.Version, checked.Hash, want, err)
		}
	}
}
