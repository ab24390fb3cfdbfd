package command

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// checkRemoveOrganisation prepares meshd remove --org, which needs the root CA key.
// unseen allows the name of an organisation of which no gateway is known.
func checkRemoveOrganisation(t *target, name string, unseen bool) (change, error) {
	ctx := t.cmd.Context()
	if err := cmp.Or(t.CheckMember(), t.CheckRootKey("meshd certificate request --remove --org "+textfmt.ShellWord(name))); err != nil {
		return change{}, err
	}
	if isRevokedOrganisation(t.Status, name) {
		return change{unchanged: "organisation " + name + " was removed already"}, nil
	}
	if name == cmp.Or(t.Self.Organisation, t.Mesh.Name) {
		return change{}, cli.Hint(fmt.Errorf("%s is the organisation of this gateway", name), "meshd organisations lists the others")
	}
	// Writing the signing request checks the name, and changes nothing.
	if _, err := ctl.Request.Do(ctx, t.client, core.PaperRequest{Organisation: core.Organisation{Name: name}, Remove: true}); err != nil {
		return change{}, cli.Hint(err, "meshd organisations lists them")
	}
	theirs := func(p core.PeerStatus) bool { return p.Organisation == name }
	gateways := strings.Join(gatewayNames(filterPeers(t.Status, theirs)), ", ")
	report := name + " is removed"
	if gateways == "" && !unseen {
		return change{}, cli.Hint(fmt.Errorf("no gateway of an organisation %q is known; nothing was changed", name),
			"meshd organisations lists them; if its gateways have never run or are long gone, add --unseen")
	}
	if gateways == "" {
		gateways = "NONE is known"
		report = "the name " + name + " is revoked; no known gateway was removed"
	}
	return change{
		effects: []string{
			fmt.Sprintf("Organisation %q will be revoked with its gateways: %s.", name, gateways),
			"It cannot be undone. Its address ranges can be reused; its name cannot.",
		},
		act: func() error {
			_, err := ctl.RemoveOrganisation.Do(ctx, t.client, ctl.Text{Text: name})
			return err
		},
		verify: t.revocationOf(theirs, report),
	}, nil
}

func isRevokedOrganisation(s ctl.Status, name string) bool {
	return s.RootCA != nil && slices.Contains(s.RootCA.Revoked, name)
}
