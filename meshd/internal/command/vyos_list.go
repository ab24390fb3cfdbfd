package command

import (
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// attachedRouters is the output of meshd vyos list.
type attachedRouters struct {
	Version int              `json:"version"`
	Routers []attachedRouter `json:"routers"`
}

type attachedRouter struct {
	Name     string         `json:"name"`
	Mode     string         `json:"mode"`
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
}

// list runs meshd vyos list, and sets done, if the command line asks for the list. "list" is not a subcommand, because an
// attachment may have that name. The output for an attachment needs --vyos-version or --check-script, which tell the two apart.
func (v *vyosCommand) list(cmd *cobra.Command, args []string) (done bool, _ error) {
	hasOtherMode := v.version != "" || v.checkScript || v.importFile != ""
	if !slices.Equal(args, []string{"list"}) || hasOtherMode {
		return false, nil
	}
	var errs usageErrors
	v.refuseFlags(cmd, &errs, "cannot be used with list", "second-config", "gateway", "interface", "prefix", "show-key", "bfd", "output", "router")
	if err := errs.usage(); err != nil {
		return true, err
	}
	c, err := parseConfig(cmd, v.paths.config)
	if err != nil {
		return true, explain(err, &v.paths)
	}
	return true, printResult(cmd, routersOf(c), printAttachedRouters)
}

func routersOf(c *conf.Config) attachedRouters {
	result := attachedRouters{Version: ctl.Version, Routers: []attachedRouter{}}
	for _, o := range c.OpenVPN {
		result.Routers = append(result.Routers, attachedRouter{o.Name, string(o.Mode), o.Prefixes})
	}
	return result
}

func printAttachedRouters(out io.Writer, result attachedRouters, colour bool) {
	if len(result.Routers) == 0 {
		fmt.Fprintln(out, "the configuration has no OpenVPN routers")
		return
	}
	t := new(table)
	t.head("ROUTER", "MODE", "PREFIXES")
	for _, r := range result.Routers {
		t.add(text(r.Name), text(r.Mode), text(joinPrefixes(r.Prefixes)))
	}
	t.print(out, colour)
}
