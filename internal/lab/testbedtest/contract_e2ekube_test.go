//go:build e2ekube

package testbedtest

import (
	"os"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend/backendtest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/backend/cluster"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/kubectl"
)

func TestClusterMeetsTheContractOfBackEnds(t *testing.T) {
	client, err := kubectl.Open(t.Context(), kubectl.InPath{}, kubectl.Options{Namespace: newNamespace(t).name}, os.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	backendtest.Contract(t, cluster.New(client, os.Stderr))
}
