//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

const documentFile = "/run/netlab/organisation.yaml"

// versionComment identifies a policy in the text that a gateway reports.
func versionComment(p model.Policy) string { return fmt.Sprintf("# version %d.", p.Version) }

// aclLines returns the ACL of an organisation. Its last lines repeat the defaults, so that no drawn allow rule is refused as useless.
func aclLines(org string, p model.Policy) []string {
	defaults := []string{"allow from org:" + org + " to any", "allow from org:" + org + " to dns", "outbound allow from any to any"}
	return slices.Concat([]string{versionComment(p)}, p.Lines, defaults)
}

// allImports returns the entries that import everything that the other organisations can have.
func (r *run) allImports(org string) (imports []scenario.Import) {
	for _, s := range r.scenario.AllSites() {
		if s.Org() == org {
			continue
		}
		for _, p := range append(s.Ranges(), netip.MustParsePrefix(publicRange)) {
			if i := (scenario.Import{Prefix: p, From: s.Org()}); !slices.Contains(imports, i) {
				imports = append(imports, i)
			}
		}
		if s.Domain() != "" {
			imports = append(imports, scenario.Import{Domain: s.Domain(), From: s.Org()})
		}
	}
	return imports
}

// setACL has an issuer sign the rules that its organisation has in the model. A restored issuer that has lost the
// current document refuses rules alone, and asks for the whole file.
func (r *run) setACL(ctx context.Context, issuer *daemon) error {
	text := strings.Join(aclLines(issuer.site.Org(), r.model.Signed(issuer.site.Org())), "\n") + "\n"
	return meshlab.Await(ctx, func() error {
		_, err := r.command(ctx, issuer, text, "policy", "set", "-", "--yes")
		if err != nil && r.scenario.Has(scenario.Restoring, issuer.site.N) && strings.Contains(err.Error(), "use meshd apply") {
			return r.applyDocument(ctx, issuer)
		}
		return err
	})
}

// documentText returns the file, without sites, that an organisation has in the model.
func (r *run) documentText(org string) string {
	p := r.model.Signed(org)
	verdict := "allow"
	if p.Deny {
		verdict = "deny"
	}
	text := fmt.Sprintf("organisation: %s\nissuers: %s\ndefault: %s\n", org, list("%s", r.model.Issuers(org)), verdict)
	if p.Imports == nil {
		p.Imports = r.allImports(org)
	}
	text += fmt.Sprintf("imports: %s\n", list("%v", p.Imports))
	return text + fmt.Sprintf("acl: |\n  %s\n", strings.Join(aclLines(org, p), "\n  "))
}

// applyDocument has an issuer sign the document that its organisation has in the model.
func (r *run) applyDocument(ctx context.Context, issuer *daemon) error {
	if err := r.lab.World().Host(issuer.name).WriteFile(documentFile, []byte(r.documentText(issuer.site.Org())), 0o600); err != nil {
		return err
	}
	_, err := r.insist(ctx, issuer, "", "apply", documentFile, "--yes")
	return err
}

// checkACLVersions reports the connected daemons that do not have the ACL that they must have, or do not enforce it yet.
func (r *run) checkACLVersions(ctx context.Context) (err error) {
	for _, d := range r.daemons {
		want, known := r.model.Reports(d.name)
		if !known {
			continue
		}
		var policy struct {
			Text, Missing string
			Pending       bool
		}
		queryErr := r.query(ctx, d, "policy", "", &policy)
		if queryErr == nil && (policy.Missing != "" || policy.Pending || want.Version > 0 && !strings.Contains(policy.Text, versionComment(want))) {
			queryErr = fmt.Errorf("%s reports the ACL %.40q instead of version %d %s", d.name, policy.Text, want.Version, policy.Missing)
		}
		err = errors.Join(err, queryErr)
	}
	return err
}
