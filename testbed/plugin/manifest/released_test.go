package manifest

import "testing"

// A results directory of a release resumes only if its experiment keeps its hash.
func TestExperimentOfRelease050KeepsItsHash(t *testing.T) {
	const text = `{apiVersion: planetmesh.io/v1alpha3, kind: Experiment, metadata: {name: test},
  spec: {duration: 1m, barriers: {b: 1}, events: [
  {at: 1s, every: 2s, until: 9s, action: kill, metric: leader, for: 1s}, {after: b, action: partition, pods: app-0}]}}
---
{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: w}, spec: {sites: [{name: a}, {name: b}], partitions: [{sites: [a]}]}}
---
{apiVersion: batch/v1, kind: Job, metadata: {name: app}, spec: {parallelism: 2, template: {spec: {
  containers: [{name: c, image: $(planet.host), command: [sh]}]}}}}`
	e, err := Parse("test.yaml", []byte(text), nil)
	if err != nil {
		t.Fatal(err)
	}
	if checked, err := e.Check(); checked.Hash != "7926f519d36e2769853cc59653bb1c3dbe63673d3273fed7c792ca9d3f037f69" {
		t.Errorf("the hash is %s: %v", checked.Hash, err)
	}
}
