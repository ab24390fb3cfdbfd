//go:build integration

package host_test

import (
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

func TestRealServerKeepsTheContract(t *testing.T) {
	t.Parallel()
	contract(t, host.SharedSSHD(t, false, false))
}

func TestAgentOnRealServerKeepsTheContract(t *testing.T) {
	t.Parallel()
	contract(t, host.SharedSSHD(t, false, true))
}

func TestBuiltinClientKeepsTheContract(t *testing.T) {
	t.Parallel()
	contract(t, host.SharedSSHD(t, true, false))
}
