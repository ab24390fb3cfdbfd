package core

import "github.com/planetmesh/planetmesh/internal/diagnostics/finding"

// Finding is something that is wrong with a gateway or its surroundings, with its fix. JSON-stable.
type Finding = finding.Finding
