package command

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// identityKey is the output of meshd key.
type identityKey struct {
	Version int    `json:"version"`
	Key     string `json:"key"`
}

func newKey() *cobra.Command {
	var p paths
	cmd := &cobra.Command{
		Use: "key", Short: "Print this machine's public identity key, for ticket --for", Args: cobra.NoArgs,
		Example: "  meshd key",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := p.load()
			if err != nil {
				return err
			}
			key, err := core.IdentityKey(core.OpenDir(c.State))
			if err != nil {
				return explain(err, &p)
			}
			return printResult(cmd, identityKey{ctl.Version, key}, func(w io.Writer, k identityKey, _ bool) { fmt.Fprintln(w, k.Key) })
		},
	}
	p.addState(cmd)
	return withJSON(cmd)
}
