//go:build integration

package host_test

import (
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

func TestRealServerKeepsTheContract(t *testing.T) { contract(t, host.OpenSSHD) }

func TestAgentOnRealServerKeepsTheContract(t *testing.T) { contract(t, host.OpenSSHDAgent) }

func TestBuiltinClientKeepsTheContract(t *testing.T) { contract(t, host.OpenSSHDBuiltin) }
