package command

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// checkDocumentUpgrade is the part of checkUpgrade that concerns the organisation of a running gateway of 0.6.0.
// It returns the upgrade steps, and an error if the upgrade can stop traffic.
func checkDocumentUpgrade(ctx context.Context, client *ctl.Client, s ctl.Status, p core.Policy) (steps []string, _ error) {
	local := p.Local
	if s.Self.Issuer && len(p.Signers) == 0 { // the document of this issuer applies to the local rules of all gateways
		if file, err := ctl.ExportFile.Do(ctx, client, ctl.None{}); err == nil {
			local = slices.Concat(local, file.Outside)
		}
	}
	return documentSteps(s, p), checkLocalAllowRules(p, local)
}

// checkResolverImports returns an error for each route that the upgrade may end because it contains one of the resolvers.
// Only an issuer shows the document, so any other gateway must assume that no entry of the imports has "from".
func checkResolverImports(ctx context.Context, client *ctl.Client, s ctl.Status, c *conf.Config, resolvers []netip.Addr) error {
	anyOrganisation := core.Document{Imports: []core.Import{
		{Prefix: netip.MustParsePrefix("0.0.0.0/0")}, {Prefix: netip.MustParsePrefix("::/0")},
	}}
	missing := core.MissingImports(s.Status, anyOrganisation, c.Imports, resolvers)
	if len(missing) == 0 || c.Device != core.DeviceTUN {
		return nil
	}
	if d, err := ctl.GetDocument.Do(ctx, client, ctl.None{}); err == nil {
		missing = core.MissingImports(s.Status, d, c.Imports, resolvers)
	}
	var errs []error
	for _, i := range missing {
		errs = append(errs, fmt.Errorf("%v has a DNS server of this host, and stays imported only with the entry {prefix: %[1]v, from: %s}; "+
			"add it to the imports in the organisation's file, or let the route end, and then restart meshd yourself", i.Prefix, i.From))
	}
	return errors.Join(errs...)
}

// checkLocalAllowRules returns an error if a local allow rule may override a signed deny rule, which ends with the upgrade.
func checkLocalAllowRules(p core.Policy, local []string) error {
	allows := func(line string) bool {
		return strings.Contains(line, "local rule ") && strings.Contains(line, "allow from ")
	}
	if len(p.Signers) > 0 || !hasRule(p.Text, "deny") || !slices.ContainsFunc(local, allows) {
		return nil
	}
	return errors.New("after the upgrade, a local allow rule no longer overrides a deny rule of the signed ACL; " +
		"on the oldest issuer, run meshd export >organisation.yaml, copy those rules into its acl, and run meshd apply organisation.yaml")
}

// documentSteps returns what the operator must do because every organisation is closed.
func documentSteps(s ctl.Status, p core.Policy) (steps []string) {
	others := filterPeers(s, func(peer core.PeerStatus) bool { return peer.Organisation != s.Self.Organisation })
	if len(others) > 0 && s.Self.Issuer {
		steps = append(steps, "the upgraded issuer names the present organisations ("+otherOrganisations(s)+") and their "+
			"prefixes in the document, unless it has imports already, so they keep their access; "+
			"afterwards take your file from meshd export, or your rules from meshd policy show")
	}
	if len(others) > 0 && s.Self.Issuer && s.Self.Organisation != "" {
		steps = append(steps, "only the founder's issuers know the ranges of their pools, so the document imports the present members "+
			"of such a pool; add its range to imports")
	}
	organisations := make(map[string]bool) // the upgrade adds a rule for each
	for _, peer := range others {
		organisations[peer.Organisation] = true
	}
	if excess := len(organisations) - core.SpareRules(p.Text); s.Self.Issuer && !p.DefaultDeny && excess > 0 {
		steps = append(steps, fmt.Sprintf("the ACL has no room for the rules that close the organisation; shorten it by %d", excess))
	}
	isStrict := func(peer core.PeerStatus) bool { return peer.Strict && peer.Organisation == s.Self.Organisation }
	if len(others) > 0 && s.Self.Issuer && !p.DefaultDeny && slices.ContainsFunc(s.Peers, isStrict) {
		steps = append(steps, "the upgraded issuer copies the local allow rules of strict gateways into the document, so those must be running")
	}
	if len(others) > 0 && s.Self.Issuer && p.DefaultDeny {
		steps = append(steps, "an organisation that the ACL denies will no longer resolve the published names; "+
			"to keep that, add the rule: allow from org:NAME to dns")
	}
	if len(p.Signers) == 0 && len(s.Self.Issuers) > 1 && s.Self.Issuer {
		steps = append(steps, "the first upgraded issuer signs a document; if gateways have policySigners, first upgrade an issuer in that list")
	}
	if s.Self.Issuer && hasRule(p.Text, "allow") && !hasRule(p.Text, "deny") && len(others) == 0 {
		steps = append(steps, `the ACL denies nothing, so its next change must end with "deny from any to any" or with `+
			`"allow from org:`+p.Organisation+` to any"`)
	}
	return steps
}

// otherOrganisations lists the organisations that have a gateway, except this gateway's own.
func otherOrganisations(s ctl.Status) string {
	var names []string
	for _, o := range organisationsOf(s) {
		if !o.Own && len(o.Gateways) > 0 {
			names = append(names, o.Name)
		}
	}
	return strings.Join(names, ", ")
}

// hasRule reports whether an ACL has a rule with a verdict.
func hasRule(acl, verdict string) bool {
	for line := range strings.Lines(acl) {
		if strings.HasPrefix(strings.TrimPrefix(strings.TrimSpace(line), "outbound "), verdict+" ") {
			return true
		}
	}
	return false
}
