package orgfile

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

const header = "organisation: uni\nissuers: [gw]\ndefault: deny\n"

func TestExportedFileReadsBack(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		f := core.OrganisationFile{Document: core.Document{Organisation: "uni",
			Issuers: []core.Signer{{Gateway: "gw", Key: strings.Repeat("1", 32)}}}}
		for n, name := range []string{"10", "null", "true", "1e3", "zurich"} {
			lan := netip.MustParsePrefix(fmt.Sprintf("fd00:%d::/64", n+1))
			site := core.DeclaredSite{Name: name}
			if r.IntN(2) == 0 {
				site.Gateways = []core.DeclaredGateway{{Name: name, Prefixes: []netip.Prefix{lan}, Exit: r.IntN(2) == 0}}
			} else {
				site.Pools = []core.DeclaredPool{{Name: name, Prefix: lan, Ephemeral: r.IntN(2) == 0}}
			}
			f.Sites = append(f.Sites, site)
		}
		f.Base = []string{"", "1767430800-3f6c1d0a"}[r.IntN(2)]
		f.Imports = [][]core.Import{nil, {{Domain: "a.test", From: "10"}}}[r.IntN(2)]
		for range r.IntN(5) {
			f.ACL += []string{"\n", " ", "\t", "\r\n", "# é", "deny from any to any", BaseLine("1-00000000")}[r.IntN(7)]
		}
		text := Format(f, []string{"gw: WireGuard peer anna"})
		if read, err := Parse("f", []byte(text)); err != nil || !reflect.DeepEqual(read.OrganisationFile, f) {
			t.Fatalf("%s\nreads as %+v, %v", text, read, err)
		}
	}
}

func TestSourceHasTheFirstLineOfTheACL(t *testing.T) {
	if f, err := Parse("f", []byte(header+"acl: |\n  deny from any to any\n")); err != nil || f.Source.ACLLine != 5 {
		t.Errorf("got %+v, %v", f.Source, err)
	}
}

var faulty = map[string]string{
	"":                                 "empty",
	"organisation: uni\nissuers: [gw]": "default",
	header + "import: []":              "f:4",
	header + "imports:":                "f:4",
	header + BaseLine("soon"):          "f:4: base",
	header + BaseLine("1-00000000\n") + BaseLine("2-00000000"): "f:5: a second base",
	header + "sites:":             "f:4",
	header + "sites: [{name: a}]": "gw is in no site",
	header + "sites: [{name: a, gateways: [{name: gw}, {name: gw}]}]":                                                        "each gateway once",
	header + "sites: [{name: a, gateways: [{name: gw, prefixes: [10.0.0.0/8]}]}, {name: b, pools: [{prefix: 10.1.0.0/24}]}]": "overlaps 10.0.0.0/8",
}

func TestFaultsAreNamed(t *testing.T) {
	for text, want := range faulty {
		if _, err := Parse("f", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(header)
	for text := range faulty {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		file, err := Parse("f", []byte(text))
		if err != nil || len(file.Issuers) == 0 || len(file.Sites) == 0 {
			return
		}
		text = Format(file.OrganisationFile, nil)
		if again, err := Parse("f", []byte(text)); err != nil || Format(again.OrganisationFile, nil) != text {
			t.Errorf("%q does not read back: %v", text, err)
		}
	})
}

func TestBaseIsTheFirstLineAndTheSchemaFollows(t *testing.T) {
	const base = "1798970400-5f0c2a91"
	text := Format(core.OrganisationFile{Base: base}, nil)
	if !strings.HasPrefix(text, BaseLine(base)+"\n# yaml-language-server: ") {
		t.Errorf("got:\n%s", text)
	}
}
