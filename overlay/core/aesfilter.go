package core

import (
	"fmt"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
)

// noteAESFilter reports that a pair has fallen back to ChaCha20-Poly1305. That works, but must be found out again in each run.
func (m *Mesh) noteAESFilter(id GatewayID) {
	m.report.Scope(aesFilterScope(id)).Set(check.BlockedPath, finding.Finding{
		Note: true,
		Cause: fmt.Sprintf("a filter drops AES-256-GCM on the path to gateway %s, so the first traffic after each restart pauses "+
			"until the pair uses ChaCha20-Poly1305", m.registry.NameOf(id)),
		Fix: `set "cipher: chacha20-poly1305" on either gateway, and restart it`,
	})
}

func (m *Mesh) forgetAESFilter(id GatewayID) {
	m.report.Scope(aesFilterScope(id)).Set(check.BlockedPath)
}

func aesFilterScope(id GatewayID) string { return "aes/" + id.Short() }
