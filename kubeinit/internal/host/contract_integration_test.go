//go:build integration

package host_test

import (
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

func TestRealServerKeepsTheContract(t *testing.T) { contract(t, host.OpenSSHD) }
