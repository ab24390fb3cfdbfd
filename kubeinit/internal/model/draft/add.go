package draft

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// AddWorker returns the text of an inventory with one more worker, which joins the mesh itself, and the lines that are new.
// All other lines stay as they are. inv is the parsed text. An empty site gives the worker a new site.
func AddWorker(text []byte, inv *inventory.Inventory, m Machine, site string) (_ []byte, added string, err error) {
	address, err := nextAddress(inv, m)
	if err != nil {
		return nil, "", err
	}
	name := hostNames([]Machine{m})[0]
	for i := len(inv.Hosts) + 1; inv.Host(name) != nil; i++ {
		name = fmt.Sprint("node", i)
	}
	if site == "" {
		for i := len(inv.Sites) + 1; site == "" || inv.Site(site) != nil; i++ {
			site = fmt.Sprint("site", i)
		}
		added = siteItem(site) + "\n"
		if text, err = appendItem(text, "sites", siteItem(site)); err != nil {
			return nil, "", err
		}
	}
	item := hostItem(inventory.Host{Name: name, Site: site, NodeIP: address, Roles: []inventory.Role{inventory.Worker}, SSH: m.SSH})
	text, err = appendItem(text, "hosts", item)
	return text, added + item + "\n", err
}

// nextAddress returns the address after the highest nodeIP of a member. A gap may be the address of a former host that is
// still in the mesh.
func nextAddress(inv *inventory.Inventory, m Machine) (netip.Addr, error) {
	if len(inv.Members()) == 0 {
		return netip.Addr{}, errors.New("no host has mesh: node, so the range of such hosts is unknown")
	}
	last := slices.MaxFunc(inv.Members(), func(a, b *inventory.Host) int { return a.NodeIP.Compare(b.NodeIP) }).NodeIP
	next := last.Next()
	if slices.ContainsFunc(m.Networks, func(p netip.Prefix) bool { return p.Contains(next) }) {
		return next, fmt.Errorf("the next nodeIP, %s, is in a network of %s", next, m.SSH.Address)
	}
	return next, nil
}

// appendItem adds a line to the list under a top-level key, after the last line of that list that is not a comment.
func appendItem(text []byte, key, item string) ([]byte, error) {
	var document yaml.Node
	if err := yaml.Unmarshal(text, &document); err != nil {
		return nil, err
	}
	lines := slices.Collect(strings.Lines(strings.TrimSuffix(string(text), "\n") + "\n"))
	pairs := document.Content[0].Content // keys and values in turn
	for i := 0; i+1 < len(pairs); i += 2 {
		list := pairs[i+1]
		if pairs[i].Value != key || list.Style&yaml.FlowStyle != 0 {
			continue
		}
		end := len(lines)
		if i+2 < len(pairs) {
			end = pairs[i+2].Line - 1
		}
		for isBlankOrComment(lines[end-1]) {
			end--
		}
		lineEnd := lines[0][len(strings.TrimRight(lines[0], "\r\n")):]
		line := strings.Repeat(" ", list.Column-1) + item + lineEnd
		return []byte(strings.Join(slices.Insert(lines, end, line), "")), nil
	}
	return nil, fmt.Errorf("the list %s is in brackets", key)
}

// isBlankOrComment also accepts the marker that ends a document.
func isBlankOrComment(line string) bool {
	line = strings.TrimSpace(line)
	return line == "" || line[0] == '#' || line == "..."
}
