package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// readDecisions returns the stored decisions, or nil if there are none. If the control planes differ because a run
// has skipped a control plane, the newest file counts.
func readDecisions(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (*plan.Decisions, error) {
	var (
		from   host.Host
		newest []byte
	)
	for _, cp := range controlPlanes(inv, hosts) {
		text, err := cp.ReadFile(ctx, kube.DecisionsFile)
		switch {
		case errors.Is(err, fs.ErrNotExist): // this control plane has no decisions
		case err != nil && from == nil:
			return nil, err
		case err != nil: // the file of an earlier control plane is enough
		case from == nil:
			from, newest = cp, text
		case !bytes.Equal(text, newest) && decidedAt(ctx, cp) > decidedAt(ctx, from):
			from, newest = cp, text
		}
	}
	if from == nil {
		return nil, nil // there are none
	}
	d, err := plan.DecodeDecisions(newest)
	if err != nil {
		return nil, fmt.Errorf("%s: %s: %w", from.Name(), kube.DecisionsFile, err)
	}
	return d, nil
}

// decidedAt returns when a host's decisions were written, in Unix seconds. Any failure gives 0, the oldest time.
func decidedAt(ctx context.Context, h host.Host) int64 {
	out, _ := h.Run(ctx, host.Command{Args: []string{"stat", "-c", "%Y", kube.DecisionsFile}})
	at, _ := strconv.ParseInt(strings.TrimSpace(out.Stdout), 10, 64)
	return at
}
