package main

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// organisation is the content of one file, whose default is deny. Its verdicts use no code of the product.
type organisation struct {
	name    string
	admin   string // the issuer of the administrator who works now
	base    string // the first line of its file
	issuers []string
	imports []netip.Prefix
	rules   []rule
	sites   map[string][]string // the gateways of each site with a LAN
	pool    string              // the prefix of the site NAME-laptops; empty: none
}

// rule is a line of an ACL. Its ends are any, org:NAME or site:NAME.
type rule struct {
	verdict, from, to string
	port              int
}

func (o *organisation) text() string {
	var b strings.Builder
	fmt.Fprintln(&b, o.base)
	fmt.Fprintf(&b, "organisation: %s\nissuers: [%s]\ndefault: deny\n", o.name, strings.Join(o.issuers, ", "))
	fmt.Fprintln(&b, "imports:", strings.ReplaceAll(fmt.Sprint(o.imports), " ", ", "))
	fmt.Fprintln(&b, "acl: |")
	for _, r := range o.rules {
		fmt.Fprintf(&b, "  %s from %s to %s tcp %d\n", r.verdict, r.from, r.to, r.port)
	}
	fmt.Fprintln(&b, "sites:")
	for _, site := range slices.Sorted(maps.Keys(o.sites)) {
		fmt.Fprintf(&b, "  - name: %s\n    gateways:\n", site)
		for _, gateway := range o.sites[site] {
			fmt.Fprintf(&b, "      - {name: %s, prefixes: [%s.0/24]}\n", gateway, lans[site])
		}
	}
	if o.pool != "" {
		fmt.Fprintf(&b, "  - {name: %s-laptops, pools: [{prefix: %s}]}\n", o.name, o.pool)
	}
	return b.String()
}

// routes reports whether the members of the organisation send the packets for an endpoint into the mesh.
func (o *organisation) routes(e *endpoint) bool {
	return e.organisation == o || slices.ContainsFunc(o.imports, func(p netip.Prefix) bool { return p.Contains(e.address) })
}

func (o *organisation) allows(f flow) bool {
	for _, r := range o.rules {
		if f.from.is(r.from) && f.to.is(r.to) && r.port == f.port {
			return r.verdict == "allow"
		}
	}
	return f.from.organisation == o
}

// apply commits and applies the file of an organisation, and keeps the new tickets.
func (c *consortium) apply(o *organisation, flags string) action {
	return func(ctx context.Context) error {
		if err := c.commit(ctx, o); err != nil {
			return err
		}
		text, err := c.meshd(ctx, o.admin, "apply "+fileName+" --json "+flags)
		if err != nil {
			return err
		}
		var result struct {
			Changes []string
			Tickets []struct{ Gateway, Text string }
		}
		err = json.Unmarshal([]byte(text), &result)
		for _, change := range result.Changes {
			fmt.Fprintln(c.out, " ", change)
		}
		for _, t := range result.Tickets {
			c.tickets[t.Gateway] = t.Text
		}
		return err
	}
}

func (c *consortium) checkFiles(ctx context.Context) error {
	for _, o := range []*organisation{c.eth, c.uni, c.inst} {
		if err := c.commit(ctx, o); err != nil {
			return err
		}
		if err := c.says(o.admin, "plan "+fileName, "no changes")(ctx); err != nil {
			return err
		}
	}
	return nil
}
