package command

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestChangeReportsSuccessOnlyAfterConsentAndVerification(t *testing.T) {
	for _, tt := range []struct {
		name, unchanged string
		yes             bool
		missing         error
		want            string
	}{
		{name: "done", yes: true, want: "effect\nacted\ndone\n"},
		{name: "no consent", want: "effect\n"},
		{name: "effect missing", yes: true, missing: errors.New("missing"), want: "effect\nacted\n"},
		{name: "repeat", unchanged: "it is so", want: "it is so; nothing was changed\n"},
	} {
		var out strings.Builder
		cmd := new(cobra.Command)
		cmd.Flags().Bool("yes", tt.yes, "")
		cmd.SetIn(strings.NewReader(""))
		cmd.SetOut(&out)
		err := change{
			unchanged: tt.unchanged,
			effects:   []string{"effect", when(false, "no effect")},
			act:       func() error { _, err := out.WriteString("acted\n"); return err },
			verify:    func() (string, error) { return "done", tt.missing },
		}.run(cmd)
		if succeeds := tt.unchanged != "" || tt.yes && tt.missing == nil; out.String() != tt.want || (err == nil) != succeeds {
			t.Errorf("%s: printed %q with error %v, want %q", tt.name, &out, err, tt.want)
		}
	}
}

func TestPolicyPreviewShowsAMovedRule(t *testing.T) {
	got := policyDiff("allow a\ndeny b\nallow c\n", "deny b\nallow a\nallow c\n")
	if want := []string{"- allow a", "+ allow a"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestGatewayThatInstallsAPolicyHasAcceptedIt(t *testing.T) {
	var s ctl.Status
	s.Self.Gateway = "issuer"
	s.Peers = []core.PeerStatus{
		{Gateway: "installs", State: core.PeerUp},
		{Gateway: "refuses", State: core.PeerUp},
		{Gateway: "died-meanwhile", State: core.PeerUnreachable},
	}
	p := core.Policy{
		Pending:    true,
		Behind:     []string{"installs", "refuses", "died-meanwhile"},
		Installing: []string{"installs", "died-meanwhile"},
	}
	if got, want := withoutSignature(s, p), []string{"refuses"}; !slices.Equal(got, want) {
		t.Errorf("without the signature: %v, want %v", got, want)
	}
	if got, want := stillInstalling(s, p), []string{"installs", "issuer"}; !slices.Equal(got, want) {
		t.Errorf("installing: %v, want %v", got, want)
	}
}

func TestExportNamesItsOmissions(t *testing.T) {
	members := []core.Member{{Gateway: "gw", Site: "a", Issuer: true}}
	laptop := core.DeclaredGateway{Name: "b-1", Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.1/32")}}
	file := core.OrganisationFile{Sites: []core.DeclaredSite{{Name: "b", Gateways: []core.DeclaredGateway{laptop}}}}
	if got := omissions(file, members); len(got) != 2 {
		t.Errorf("got %q", got)
	}
	file.Issuers = []core.Signer{{Gateway: "gw"}}
	if got := omissions(file, members); len(got) != 1 {
		t.Errorf("with the issuer: got %q", got)
	}
}
