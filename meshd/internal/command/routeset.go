package command

import (
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/doctor"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
)

func newRouteSet() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "routeset",
		Short: "Add and remove routes while the gateway runs",
		Long: `A route set is a named addition to the configuration of the running gateway: prefixes to announce,
and static routes via LAN hosts, such as the pod networks of Kubernetes nodes.

  {
    "announce": ["10.128.0.0/18"],
    "lan": [
      {"prefix": "10.128.1.0/24", "via": "192.168.10.101"},
      {"prefix": "10.128.2.0/24", "via": "192.168.10.102"}
    ]
  }

Announced prefixes must be granted; "meshd grants add GATEWAY CIDR" on an issuer grants more.
Every prefix in "lan" must lie within an announced prefix, and every next hop ("via") in a
directly connected network.

A set is applied completely or not at all. It persists across restarts until it is deleted.`,
	}
	cmd.AddCommand(newRouteSetPut(), newRouteSetList(), newRouteSetShow(), newRouteSetDelete())
	return cmd
}

func newRouteSetPut() *cobra.Command {
	var file string
	cmd := querying(&cobra.Command{
		Use:     "put NAME [--file FILE]",
		Short:   "Create or replace a route set",
		Example: `  echo '{"announce": ["10.128.0.0/18"]}' | meshd routeset put pods`,
		Args:    cobra.ExactArgs(1),
	}, func(cmd *cobra.Command, p *paths, args []string) (ctl.RouteSet, error) {
		set, err := readSet(cmd, args[0], file)
		if err != nil {
			return ctl.RouteSet{}, err
		}
		return ctl.PutRouteSet.Do(cmd.Context(), p.client(), ctl.RouteSetRequest(set))
	}, func(w io.Writer, s ctl.RouteSet, _ bool) {
		state := "unchanged"
		if s.Changed != nil && *s.Changed {
			state = "in effect"
		}
		fmt.Fprintf(w, "route set %s is %s: %s\n", s.Name, state, routeSetSummary(s.Set))
	})
	cmd.Flags().StringVar(&file, "file", stdio, "`FILE` with the set as JSON, - for standard input")
	return cmd
}

// maxSetFile bounds what is read of a set; a full one has about 20 KiB.
const maxSetFile = 64 << 10

func readSet(cmd *cobra.Command, name, file string) (routeset.Set, error) {
	if err := routeset.CheckName(name); err != nil {
		return routeset.Set{}, cli.Usage(err)
	}
	b, err := readInput(cmd, file, maxSetFile)
	if err != nil {
		return routeset.Set{}, err
	}
	return routeset.Parse(name, b)
}

func newRouteSetList() *cobra.Command {
	return querying(&cobra.Command{Use: "list", Short: "List all route sets", Args: cobra.NoArgs},
		func(cmd *cobra.Command, p *paths, _ []string) (ctl.RouteSets, error) {
			return ctl.ListRouteSets.Do(cmd.Context(), p.client(), ctl.None{})
		},
		func(w io.Writer, all ctl.RouteSets, colour bool) { printRouteSets(w, all.RouteSets, colour) })
}

func newRouteSetShow() *cobra.Command {
	return querying(&cobra.Command{Use: "show NAME", Short: "Show a route set", Args: cobra.ExactArgs(1)},
		func(cmd *cobra.Command, p *paths, args []string) (ctl.RouteSet, error) {
			return ctl.GetRouteSet.Do(cmd.Context(), p.client(), ctl.Name(args[0]))
		}, printRouteSet)
}

func newRouteSetDelete() *cobra.Command {
	return querying(&cobra.Command{Use: "delete NAME", Short: "Delete a route set", Args: cobra.ExactArgs(1)},
		func(cmd *cobra.Command, p *paths, args []string) (ctl.RouteSet, error) {
			return ctl.DeleteRouteSet.Do(cmd.Context(), p.client(), ctl.Name(args[0]))
		},
		func(w io.Writer, s ctl.RouteSet, _ bool) {
			fmt.Fprintf(w, "deleted route set %s, which %s\n", s.Name, routeSetSummary(s.Set))
		})
}

// routeSetSummary says in one line what a set announces and routes.
func routeSetSummary(s routeset.Set) string {
	var words []string
	if len(s.Announce) > 0 {
		words = append(words, "announces "+joinPrefixes(s.Announce))
	}
	switch n := len(s.LAN); n {
	case 0: // the set has no static routes
	case 1:
		words = append(words, fmt.Sprintf("routes %v via %v", s.LAN[0].Prefix, s.LAN[0].Via))
	default:
		words = append(words, fmt.Sprintf("routes %d prefixes via hosts of the LAN", n))
	}
	return strings.Join(words, ", ")
}

func printRouteSets(w io.Writer, sets []routeset.Status, colour bool) {
	if len(sets) == 0 {
		fmt.Fprintln(w, "no route sets")
		return
	}
	t := new(table)
	t.head("NAME", "STATE", "ANNOUNCES", ">LAN")
	for _, s := range sets {
		t.add(text(s.Name), setState(s), text(joinPrefixes(s.Announce)), text(fmt.Sprint(len(s.LAN))))
	}
	t.print(w, colour)
	printWarningBlock(w, doctor.Causes(doctor.OfRouteSets(sets)), colour)
}

func setState(s routeset.Status) cell {
	if s.Problem != "" {
		return styled("refused", bad)
	}
	return styled("in effect", good)
}

func printRouteSet(w io.Writer, s ctl.RouteSet, colour bool) {
	t := new(table)
	t.head("PREFIX", "VIA")
	for _, p := range s.Announce {
		t.add(text(p.String()), text("announced"))
	}
	for _, r := range s.LAN {
		t.add(text(r.Prefix.String()), text(r.Via.String()))
	}
	t.print(w, colour)
	printWarningBlock(w, doctor.Causes(doctor.OfRouteSets([]routeset.Status{s.Status})), colour)
}
