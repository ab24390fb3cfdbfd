package mesh

import (
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh/meshstatus"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// readStatus asks the meshd on a host for its status.
func readStatus(ctx context.Context, h host.Host) (meshstatus.Status, error) {
	out, err := h.Run(ctx, host.Command{Args: []string{"meshd", "status", "--json"}, Limit: 8 << 20})
	if err != nil {
		return meshstatus.Status{}, err
	}
	s, err := meshstatus.Decode([]byte(out.Stdout))
	if err != nil {
		return s, fmt.Errorf("%s: meshd status: %w", h.Name(), err)
	}
	return s, nil
}
