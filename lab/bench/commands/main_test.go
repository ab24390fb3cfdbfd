package main

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/generated"
)

const output = `goos: linux
BenchmarkMeshd/gateways=2,rules=10/GET_/v1/routesets/{name}-2 3 500000 ns/op 1000 allocated-B/op 200000 cpu-ns/op
BenchmarkMeshd/gateways=2,rules=10/meshd_plan_--from-2 3 3000000 ns/op 1000 allocated-B/op 2000000 cpu-ns/op
BenchmarkMeshd/gateways=100,rules=10/GET_/v1/routesets/{name}-2 3 900000 ns/op 2000000 allocated-B/op 3000000 cpu-ns/op
BenchmarkMeshd/gateways=100,rules=10/meshd_plan_--from-2 3 9000000 ns/op 1000 allocated-B/op 4000000 cpu-ns/op
BenchmarkMeshd/gateways=100,rules=2000/meshd_plan_--from-2 3 2000000000 ns/op 50000000 allocated-B/op 1200000000 cpu-ns/op
PASS
`

func TestTableHasTheWorstStepOfEachOperation(t *testing.T) {
	var out strings.Builder
	if err := run(strings.NewReader(output), &out, ""); err != nil {
		t.Fatal(err)
	}
	const want = "| `GET /v1/routesets/{name}` | 0.2; 3.0 | 3.0 / 50 | 0.9 | 2.0 |\n" +
		"| `meshd plan --from` | 2.0; 4.0; 1200 | 300 / 200 | 2000 | 50 |\n\nGoal missed: meshd plan --from grows faster than its input.\n"
	if !strings.HasSuffix(out.String(), want) {
		t.Errorf("got:\n%s\nwant the end:\n%s", &out, want)
	}
}

func TestIncompleteRunWritesNoTable(t *testing.T) {
	for _, input := range []string{"", output + "FAIL\n", "BenchmarkX/runs=10/report-2 3 5 ns/op\n"} {
		if _, err := parse(strings.NewReader(input)); err == nil {
			t.Errorf("no error for %q", input)
		}
	}
}

func TestDocumentHasAPlaceForTheTable(t *testing.T) {
	if _, err := generated.Replace("../../../docs/dev/benchmarks.md", target, ""); err != nil {
		t.Error(err)
	}
}
