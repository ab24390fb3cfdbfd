package yamldoc

import "github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"

// Fault is one validation error in a file.
type Fault = inputerr.Error

// Faults is everything that is wrong in a file, by line.
type Faults = inputerr.List
