package command

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// printTicket prints only the secret on standard output, so that a script can redirect it. The description of the ticket,
// and the command to run on the new gateway, go to standard error.
func printTicket(cmd *cobra.Command, t ctl.Ticket) error {
	if err := printResult(cmd, t, func(w io.Writer, t ctl.Ticket, _ bool) { fmt.Fprintln(w, t.Text) }); err != nil {
		return err
	}
	w := cmd.ErrOrStderr()
	start := " && meshd run"
	if !cmd.Flags().Changed("run") && usesSystemd(os.DirFS("/")) { // the other machine is probably set up like this one
		start = " && " + enableUnit
	}
	who := ticketHolders(t.Gateway, t.Site, t.Uses, t.Ephemeral)
	next := "on the other gateway: meshd join -" + start
	if prefix, _ := cmd.Flags().GetString("site-prefix"); prefix != "" {
		who = "organisation " + t.Site
		next = "on its first gateway: meshd join - --site " + prefix + "NAME --prefix CIDR" + start
	}
	uses := "one use"
	if t.Uses != 0 {
		uses = usesText(t.Uses) + " uses"
		next = "on each of them: meshd join -" + start
	}
	fmt.Fprintf(w, "ticket for %s with %s, good until %s, for %s\n", who, ticketGrant(t.Prefixes, t.Pooled), t.Expiry.Local().Format(cli.TimeLayout), uses)
	run, _ := cmd.Flags().GetString("run") // every command that prints a ticket has the flag
	fmt.Fprintf(w, "its ID is %.8s; to cancel it: meshd tickets cancel %.8s%s\n", t.ID, t.ID, runFlag(&paths{run: run}))
	if t.Leaf {
		fmt.Fprintln(w, "its members are leaves: programs that embed the mesh, or meshd with \"device: netstack\"")
	}
	if t.Leaf && t.Pooled {
		fmt.Fprintln(w, "all gateways route its pool into the mesh from now on")
	}
	if t.Ephemeral || !hasLAN(t) {
		fmt.Fprintln(w, "a Go program takes the ticket as meshnet.Config.Ticket")
	}
	if allPrivate(t.Seeds) {
		fmt.Fprintf(w, "note: the ticket has only private addresses (%s); for a gateway outside this network, "+
			"put the public ADDRESS:PORT into \"endpoints:\" of meshd.yaml here, restart meshd, and make a new ticket\n", endpointList(t.Seeds))
	}
	fmt.Fprintln(w, "next,", next)
	return nil
}

// allPrivate reports whether there are endpoints, and all of them have addresses of RFC 1918 or RFC 4193.
func allPrivate(endpoints []netip.AddrPort) bool {
	isPublic := func(e netip.AddrPort) bool { return !e.Addr().IsPrivate() }
	return len(endpoints) > 0 && !slices.ContainsFunc(endpoints, isPublic)
}

// ticketHolders names the gateways that join with a ticket. uses is zero for a single-use ticket.
func ticketHolders(gateway, site string, uses int, ephemeral bool) string {
	who := "gateway " + gateway
	if uses != 0 {
		who = fmt.Sprintf("gateways %s-1, %s-2, …", gateway, gateway)
	}
	if ephemeral {
		who = "ephemeral " + who
	}
	return who + " of site " + site
}

// ticketGrant describes the prefixes that a gateway gets with a ticket. With pooled, prefixes is the pool.
func ticketGrant(prefixes []netip.Prefix, pooled bool) string {
	switch {
	case pooled:
		return "one address of " + joinPrefixes(prefixes)
	case len(prefixes) == 0:
		return "no prefix"
	}
	return joinPrefixes(prefixes)
}

func usesText(uses int) string {
	if uses == core.UnlimitedUses {
		return "unlimited"
	}
	return fmt.Sprint(uses)
}

// printTicketNotes says what the use of a ticket does that the operator may not expect.
func printTicketNotes(w io.Writer, t ctl.Ticket) {
	// t.Existing are the members that have the ticket's site or its gateway name already.
	var site []string
	for _, m := range t.Existing {
		site = append(site, m.Gateway)
	}
	if old, replaces := replacedMember(t); replaces {
		fmt.Fprintf(w, "warning: %s is a member of site %s; the machine that joins with this ticket replaces it, and the old one is out of the mesh\n", t.Gateway, old.Site)
		fmt.Fprintf(w, "to grant %s a further prefix instead, cancel the ticket and run: meshd grants add %s CIDR\n", t.Gateway, t.Gateway)
	} else if holder, address, isShared := holderOfAddress(t); isShared {
		fmt.Fprintf(w, "warning: %s already has %v, and only one member can use an address at a time; to replace that member, cancel the ticket "+
			"and add --gateway %[1]s; for replicas, use --pool\n", holder, address)
	} else if len(site) > 0 && !t.Pooled {
		fmt.Fprintf(w, "note: site %s exists, with %s; gateways of one site share a LAN, and do not route to each other's prefixes\n", t.Site, strings.Join(site, ", "))
	}
	if !slices.ContainsFunc(t.Prefixes, func(p netip.Prefix) bool { return p.Addr().Is4() }) {
		fmt.Fprintln(w, "note: without an IPv4 grant, a program that joins with this ticket has no IPv4 address in the mesh and will not reach IPv4 hosts")
		prefix := when(t.Uses == 0 && !t.Leaf, "with an unused one, such as --prefix 10.200.0.1/32, or ")
		fmt.Fprintf(w, "to grant it one address, make the ticket %swith an IPv4 pool, such as --pool 10.200.0.0/24\n", prefix)
	}
	if t.Uses != 0 && !t.Pooled && slices.ContainsFunc(t.Prefixes, netip.Prefix.IsSingleIP) {
		fmt.Fprintln(w, "warning: all members get the same address, which only one member can use at a time; --pool gives each member its own")
	}
}

// holderOfAddress looks for an address conflict: the ticket grants a single address that an existing member has too.
// It returns that member and the address. It finds none for a ticket with a pool or a LAN, because the two gateways of
// a redundant pair share a LAN on purpose.
func holderOfAddress(t ctl.Ticket) (gateway string, address netip.Prefix, found bool) {
	if t.Pooled || hasLAN(t) {
		return "", netip.Prefix{}, false
	}
	for _, m := range t.Existing {
		for _, p := range t.Prefixes {
			if slices.Contains(m.Prefixes, p) {
				return m.Gateway, p, true
			}
		}
	}
	return "", netip.Prefix{}, false
}

// hasLAN reports whether a ticket grants more than single addresses.
func hasLAN(t ctl.Ticket) bool {
	return slices.ContainsFunc(t.Prefixes, func(p netip.Prefix) bool { return !p.IsSingleIP() })
}
