package command

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// plainPeers is the output of meshd wireguard list.
type plainPeers struct {
	Version int         `json:"version"`
	Peers   []plainPeer `json:"peers"`
}

type plainPeer struct {
	Name     string         `json:"name"`
	Port     uint16         `json:"port"`
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
}

// list runs meshd wireguard list, and sets done, if the command line asks for the list. "list" is not a subcommand,
// because a peer may have that name. If such a peer exists, list does nothing.
func (w *wireguardCommand) list(cmd *cobra.Command, args []string) (done bool, _ error) {
	hasOtherMode := w.add || w.newKey || w.restoreKey || w.retired || w.checkScript || w.importFile != ""
	if !slices.Equal(args, []string{"list"}) || hasOtherMode {
		return false, nil
	}
	c, err := w.paths.load()
	if err != nil {
		return true, err
	}
	if slices.ContainsFunc(c.WireGuard, func(p conf.WireGuard) bool { return p.Name == args[0] }) {
		return false, nil
	}
	result := plainPeers{Version: ctl.Version, Peers: []plainPeer{}}
	for _, p := range c.WireGuard {
		result.Peers = append(result.Peers, plainPeer{p.Name, p.Port, p.Prefixes})
	}
	return true, printResult(cmd, result, printPlainPeers)
}

func printPlainPeers(out io.Writer, result plainPeers, colour bool) {
	if len(result.Peers) == 0 {
		fmt.Fprintln(out, "the configuration has no WireGuard peers")
		return
	}
	t := new(table)
	t.head("PEER", "PORT", "PREFIXES")
	for _, p := range result.Peers {
		var prefixes []string
		for _, prefix := range p.Prefixes {
			prefixes = append(prefixes, prefix.String())
		}
		t.add(text(p.Name), text(strconv.Itoa(int(p.Port))), text(strings.Join(prefixes, ", ")))
	}
	t.print(out, colour)
}
