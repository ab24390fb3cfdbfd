package mesh

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// addresses are the underlay addresses that a member learns from the inventory, as ADDRESS:PORT or NAME:PORT.
//
// kubeinit writes them into a marked block of meshd.yaml, as the keys endpoints and seeds. The administrator's settings
// win: the block leaves out a key that the file has elsewhere.
type addresses struct {
	endpoint string   // the member's public address, which meshd cannot discover behind a cloud's NAT; may be empty
	seeds    []string // addresses of the other members, which meshd needs when all its peers have new addresses
}

// maxSeeds is the limit of meshd.yaml (docs/reference/configuration.md).
const maxSeeds = 64

// addressesOf derives a member's addresses from the SSH addresses. Control planes come first among the seeds, so that
// maxSeeds cuts off workers first.
func addressesOf(inv *inventory.Inventory, h *inventory.Host) addresses {
	var a addresses
	own, public := underlayOf(h)
	if public {
		a.endpoint = own
	}
	members := inv.Members()
	for _, wantControlPlane := range []bool{true, false} {
		for _, other := range members {
			seed, _ := underlayOf(other)
			isNew := seed != "" && seed != own && !slices.Contains(a.seeds, seed)
			if other.IsControlPlane() == wantControlPlane && isNew && len(a.seeds) < maxSeeds {
				a.seeds = append(a.seeds, seed)
			}
		}
	}
	return a
}

// dnsName matches a name with a domain, which meshd accepts. A name without a domain may be an alias of ssh_config.
var dnsName = regexp.MustCompile(`^([a-z0-9_]([a-z0-9_-]{0,61}[a-z0-9_])?\.)+[a-z]([a-z0-9-]{0,61}[a-z0-9])?\.?$`)

// underlayOf derives from the SSH address of a member where other machines may reach its meshd. endpoint is "" if the SSH
// address is of no use for that. public says that the endpoint is a DNS name or a public address, without a jump host.
func underlayOf(h *inventory.Host) (endpoint string, public bool) {
	direct := h.SSH.Jump == ""
	a, err := netip.ParseAddr(h.SSH.Address)
	if err != nil {
		name := strings.ToLower(h.SSH.Address)
		if !direct || !dnsName.MatchString(name) {
			return "", false
		}
		return net.JoinHostPort(name, strconv.Itoa(meshPort)), true
	}
	a = a.Unmap()
	// A member's NodeIP is its address inside the mesh, and so cannot carry the tunnels.
	if !a.IsGlobalUnicast() || a.Zone() != "" || a == h.NodeIP {
		return "", false
	}
	return netip.AddrPortFrom(a, meshPort).String(), direct && !inventory.IsPrivate(a)
}

// addressMark names kubeinit's block in meshd.yaml. The rest of the file belongs to the administrator.
const addressMark = "the addresses of the inventory"

// oldEndpoint matches the lines with which releases up to 0.5.0 began the file. The administrator may have edited the address.
var oldEndpoint = regexp.MustCompile(`\A# written by kubeinit, and left alone from now on\nendpoints:\n  - "([^"\n]*)"\n`)

// configEdit is the planned change that gives a meshd.yaml the addresses of the inventory.
type configEdit struct {
	block            action.Block // kubeinit's block, with its new text
	dropsOld         bool         // the block replaces the lines that oldEndpoint matches
	changesFile      bool         // the edit changes the file
	changesEndpoints bool         // the edit changes the endpoints
	problem          string       // why the file cannot get all addresses, or ""; a key that the administrator has set is no problem
	fix              string       // what to do about the problem; empty if the form of the file is the problem
}

// underlayKeys are the keys of meshd.yaml that the block can have. A key that the file lacks is zero.
type underlayKeys struct{ Endpoints, Seeds yaml.Node }

// parseKeys reads the underlayKeys of a meshd.yaml. ok is false if the text does not parse.
func parseKeys(text string) (keys underlayKeys, ok bool) {
	err := yaml.Unmarshal([]byte(text), &keys)
	return keys, err == nil
}

func (k *underlayKeys) endpoints() []string {
	var all []string
	for _, n := range k.Endpoints.Content {
		all = append(all, n.Value)
	}
	return all
}

// edit plans the change of a meshd.yaml with this text. The block leaves out each key that the administrator has set
// outside the block.
func (a addresses) edit(text string) configEdit {
	e := configEdit{block: action.Block{Path: meshConfig, Mark: addressMark}}
	notEditable := configEdit{problem: "is not a YAML mapping to which kubeinit can append"}
	before, _ := parseKeys(text) // the block may be damaged; only the rest of the file must parse
	withoutBlock, _ := journal.PutBlock(text, addressMark, "")
	outside, ok := parseKeys(withoutBlock) // the keys that the administrator or an old release has set
	if !ok {
		return notEditable
	}
	// An endpoint that an old release wrote moves into the block, unless it differs from the inventory.
	if old := oldEndpoint.FindStringSubmatch(text); old != nil && len(outside.endpoints()) == 1 {
		e.dropsOld = strings.EqualFold(old[1], a.endpoint)
		if !e.dropsOld {
			e.problem = "has the endpoint " + old[1] + ", which is not the address in the inventory"
			e.fix = "delete the first three lines of that file, or only the comment to keep the endpoint"
		}
	}
	if e.dropsOld {
		text = oldEndpoint.ReplaceAllString(text, "")
	}
	setsEndpoint := a.endpoint != "" && (e.dropsOld || outside.Endpoints.IsZero())
	if setsEndpoint {
		e.block.Text = fmt.Sprintf("endpoints:\n  - %q\n", a.endpoint)
	}
	setsSeeds := len(a.seeds) > 0 && outside.Seeds.IsZero()
	if setsSeeds {
		e.block.Text += "seeds:\n"
		for _, seed := range a.seeds {
			e.block.Text += fmt.Sprintf("  - %q\n", seed)
		}
	}
	block := ""
	if e.block.Text != "" {
		block = journal.Block(addressMark, e.block.Text)
	}
	// Parse the result, to check that the keys of the block take effect in this file.
	edited, _ := journal.PutBlock(text, addressMark, block)
	after, ok := parseKeys(edited)
	endpointLost := setsEndpoint && len(after.endpoints()) != 1
	seedsLost := setsSeeds && len(after.Seeds.Content) != len(a.seeds)
	if !ok || endpointLost || seedsLost {
		return notEditable
	}
	e.changesFile = e.dropsOld || edited != text
	e.changesEndpoints = !slices.EqualFunc(before.endpoints(), after.endpoints(), strings.EqualFold)
	return e
}

// readEdit reads the meshd.yaml of a host. It returns the planned change, and the present text of the file.
func (a addresses) readEdit(ctx context.Context, h host.Host) (configEdit, string, error) {
	info, err := h.Stat(ctx, meshConfig)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return a.edit(""), "", nil
	case err != nil:
		return configEdit{}, "", err
	case !info.Mode.IsRegular():
		return configEdit{problem: "is not a regular file"}, "", nil
	}
	text, err := h.ReadFile(ctx, meshConfig)
	return a.edit(string(text)), string(text), err
}
