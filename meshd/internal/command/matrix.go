package command

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func newMatrix() *cobra.Command {
	var (
		p         paths
		hostsFile string
	)
	cmd := &cobra.Command{
		Use:   "matrix",
		Short: "Show reachability and latency between all gateways",
		Long: `Matrix collects the round trip times that every gateway measures to every other, in milliseconds.
Rows are sources, columns destinations. ✗ means no path, ? that the row's gateway did not answer
within 2 s, – is the gateway itself, and ~ after a number marks a relayed path.

With --hosts every gateway also measures the hosts in FILE ("-" is standard input), one address per
line. A host that its ACL does not let this gateway ping shows ? in the rows of other gateways.`,
		Example: `  meshd matrix
  meshd matrix --json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if hostsFile != "" {
				return hostMatrix(cmd, &p, hostsFile)
			}
			m, err := ctl.GetMatrix.Do(cmd.Context(), p.client(), ctl.None{})
			if err != nil {
				return explain(err, &p)
			}
			return printResult(cmd, m, printMatrix)
		},
	}
	cmd.Flags().StringVar(&hostsFile, "hosts", "", "`FILE` with host addresses to measure, one per line")
	p.addRun(cmd)
	return withJSON(cmd)
}

// hostMatrix prints the matrix of gateways and that of the hosts in a file.
func hostMatrix(cmd *cobra.Command, p *paths, file string) error {
	text, err := readInput(cmd, file, maxHostsFile)
	if err != nil {
		return fmt.Errorf("read hosts: %w", err)
	}
	hosts, err := parseHosts(inputName(file), string(text))
	if err != nil {
		return err
	}
	m, err := ctl.MatrixHosts.Do(cmd.Context(), p.client(), ctl.HostsRequest{Hosts: hosts})
	if err != nil {
		return explain(err, p)
	}
	if wantsJSON(cmd) {
		return printJSON(cmd.OutOrStdout(), m)
	}
	gateways, err := ctl.GetMatrix.Do(cmd.Context(), p.client(), ctl.None{})
	if err != nil {
		return explain(err, p)
	}
	printMatrix(cmd.OutOrStdout(), gateways, coloured(cmd))
	fmt.Fprintln(cmd.OutOrStdout())
	printHostMatrix(cmd.OutOrStdout(), m, coloured(cmd))
	return nil
}

// maxHostsFile leaves room for a long comment on each of ctl.MaxHosts lines.
const maxHostsFile = 128 << 10

// parseHosts reads addresses, one per line. What follows "#" is a comment.
func parseHosts(name, text string) ([]netip.Addr, error) {
	var hosts []netip.Addr
	var errs []error
	for i, line := range strings.Split(text, "\n") {
		word, _, _ := strings.Cut(line, "#")
		if word = strings.TrimSpace(word); word == "" {
			continue
		}
		addr, err := netip.ParseAddr(word)
		addr = addr.Unmap()
		switch {
		case err != nil || addr.Zone() != "":
			errs = append(errs, fmt.Errorf("%s:%d: %q; want an address, such as 192.168.20.101", name, i+1, word))
		case !slices.Contains(hosts, addr):
			hosts = append(hosts, addr)
		}
	}
	if len(errs) == 0 && len(hosts) == 0 {
		errs = append(errs, fmt.Errorf("%s: no addresses; want one per line", name))
	}
	if len(hosts) > ctl.MaxHosts {
		errs = append(errs, fmt.Errorf("%s: %d hosts; want at most %d", name, len(hosts), ctl.MaxHosts))
	}
	return hosts, errors.Join(errs...)
}

// printMatrix prints the round trip time from each gateway (the rows) to each other gateway (the columns).
func printMatrix(w io.Writer, m core.Matrix, colour bool) {
	t := new(table)
	head := []string{"FROM \\ TO"}
	for _, g := range m.Gateways {
		head = append(head, ">"+g.Gateway)
	}
	t.head(head...)
	for i, g := range m.Gateways {
		t.add(append([]cell{text(g.Gateway)}, matrixRow(m.Cells, i, len(m.Gateways))...)...)
	}
	t.print(w, colour)
}

// printHostMatrix prints a row for each host and a column for each gateway, because there are more hosts than gateways.
func printHostMatrix(w io.Writer, m core.HostMatrix, colour bool) {
	t := new(table)
	head := []string{"HOST \\ FROM"}
	for _, g := range m.Gateways {
		head = append(head, ">"+g.Gateway)
	}
	t.head(head...)
	for j, host := range m.Hosts {
		row := []cell{text(host.String())}
		for i := range m.Gateways {
			row = append(row, matrixRow(m.Cells, i, len(m.Hosts))[j])
		}
		t.add(row...)
	}
	t.print(w, colour)
}

// matrixRow returns the n table cells for row i of a matrix. A cell that another version of meshd has left out shows as unknown.
func matrixRow(rows [][]core.MatrixCell, i, n int) []cell {
	out := make([]cell, n)
	for j := range out {
		out[j] = styled("?", poor)
		if i < len(rows) && j < len(rows[i]) {
			out[j] = matrixCell(rows[i][j])
		}
	}
	return out
}

func matrixCell(c core.MatrixCell) cell {
	switch c.State {
	case core.CellSelf:
		return styled("–", dim)
	case core.CellDown:
		return styled("✗", bad)
	case core.CellUp:
		shown := milliseconds(c.RTT)
		if c.Relayed {
			shown += "~"
		}
		return styled(shown, good)
	default:
		return styled("?", poor)
	}
}
