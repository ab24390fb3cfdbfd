package command

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
)

func newRoutes() *cobra.Command {
	return querying(&cobra.Command{
		Use: "routes", Short: "Show the routing table: the gateway for each prefix, and why", Args: cobra.NoArgs,
		Example: `  meshd routes
  meshd routes --json`,
	}, func(cmd *cobra.Command, p *paths, _ []string) (ctl.Routes, error) {
		return ctl.GetRoutes.Do(cmd.Context(), p.client(), ctl.None{})
	}, printRoutes)
}

func printRoutes(w io.Writer, r ctl.Routes, colour bool) {
	t := new(table)
	t.head("PREFIX", "SITE", "VIA", "STANDBY", "WHY")
	for _, route := range r.Routes {
		via := route.Gateway
		if route.Local {
			via += " (here)"
		}
		if len(route.MappedFrom) > 0 {
			route.Why += ", mapped from " + joinPrefixes(route.MappedFrom)
		}
		t.add(text(route.Prefix.String()), text(route.Site), text(via), text(strings.Join(route.Standby, ", ")), text(route.Why))
	}
	if len(r.Routes) == 0 {
		fmt.Fprintln(w, "no routes: no gateway announces a prefix")
	} else {
		t.print(w, colour)
	}
	if len(r.Pools) > 0 {
		fmt.Fprintf(w, "routed for leaves: %s\n", joinPrefixes(r.Pools))
	}
	for _, u := range r.Unreachable {
		fmt.Fprintf(w, "unreachable %v of site %s: %s\n", u.Prefix, printable(u.Site), printable(u.Reason))
	}
	printWarningBlock(w, doctor.Causes(doctor.OfRoutes(r.Conflicts, r.Refused)), colour)
}
