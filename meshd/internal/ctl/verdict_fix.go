package ctl

import (
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// fix says what to do first about a member that is not healthy. A fault at this gateway comes before its effects.
func (s Status) fix() string {
	if s.Self.Drained {
		return "meshd drain --undo"
	}
	causes := slices.DeleteFunc(slices.Clone(s.Findings), func(f core.Finding) bool { return !s.fails(f) })
	if f, isolated := s.Isolation(); isolated {
		causes = append(causes, f)
	}
	for _, f := range causes {
		if fix := finding.Remedy(f); fix != "" {
			return fix
		}
	}
	switch {
	case s.withoutTunnels() != "":
		return "check that this host reaches the internet, and that meshd runs at the other sites; meshd doctor looks for the cause"
	case len(s.membersDown()) > 0:
		return "check the power and the line there, and run meshd doctor there; " +
			"for a dead machine: meshd restore, meshd replace GATEWAY or meshd remove GATEWAY"
	case len(s.renewalOverdue()) > 0:
		return "start an issuer, or repair the path to one; meshd status names the issuers"
	}
	return "meshd doctor names each cause with its fix"
}
