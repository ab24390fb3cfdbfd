package command

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func newNames() *cobra.Command {
	return querying(&cobra.Command{
		Use: "names", Short: "List the DNS names of the hosts and gateways of all sites", Args: cobra.NoArgs,
		Example: "  meshd names",
	}, func(cmd *cobra.Command, p *paths, _ []string) (ctl.Names, error) {
		return ctl.GetNames.Do(cmd.Context(), p.client(), ctl.None{})
	}, printNames)
}

func printNames(w io.Writer, n ctl.Names, colour bool) {
	t := new(table)
	t.head("NAME", "ADDRESS")
	var warnings []string
	for _, site := range n.Sites {
		for _, h := range site.Hosts {
			addr := h.Addr.String()
			if lan := n.Map.ToLAN(h.Addr); lan != h.Addr {
				addr += fmt.Sprintf(" (%v here)", lan)
			}
			t.add(text(h.Name+"."+site.Zone), text(addr))
		}
		if site.Server {
			t.add(text("*."+site.Zone), text("from the site's DNS server"))
		}
		for _, d := range site.Domains {
			if d.Refused == "" {
				t.add(text("*."+d.Name), text("from the DNS server of site "+site.Site))
			} else {
				t.add(text("*."+d.Name), styled(fmt.Sprintf("not imported from site %s: %s", site.Site, d.Refused), poor))
			}
		}
		if site.Incomplete {
			warnings = append(warnings, "names of site "+site.Site+" may be missing or out of date: "+
				"its ACL withholds them, or one of its gateways does not answer")
		}
	}
	t.print(w, colour)
	printWarningBlock(w, warnings, colour)
}
