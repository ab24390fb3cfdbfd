package router

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// The kill switch is an nftables table at a gateway that uses an exit node. It rejects the internet traffic of the LANs
// that would take the local uplink. The gateway stores its rules in a file, so that RestoreProtection can install them at
// the next boot, before the gateway runs. A kill switch without senders means that there is no exit node.

// killSwitchFile, in the state directory, exists if the last run had an exit node.
const killSwitchFile = "hostnet.killswitch"

// killSwitchVersion is the format of killSwitchFile. A field that earlier releases may ignore needs no new version.
const killSwitchVersion = 1

// storedKillSwitch is the content of killSwitchFile.
type storedKillSwitch struct {
	Version   int    `json:"version"`
	Interface string `json:"interface"`
	fw.KillSwitch
}

// killSwitch returns the rules that keep the traffic for the exit node off the uplinks, even if the routing rules are missing.
// The kill switch covers the prefixes of other sites too, because systemd-networkd deletes their unreachable routes together
// with the routing rules.
func (h *kernel) killSwitch(want State, onHost hostnet.Facts) fw.KillSwitch {
	routing := h.exitRouting(want, onHost)
	s := fw.KillSwitch{Senders: routing.Senders, Except: routing.Except}
	if len(s.Senders) == 0 {
		return s
	}
	s.Mesh = withoutHostRoutes(want.heldByRoute(onHost), want.Overlay, onHost)
	s.Uplinks = hostnet.Links(onHost.Uplinks())
	if len(s.Uplinks) == 0 { // the default route is missing at boot, and while its link is configured again
		stored, _ := readKillSwitch(h.cfg.Dir) // the start has reported a damaged file
		s.Uplinks = stored.Uplinks
	}
	return s
}

// withoutHostRoutes returns the held prefixes without the parts for which the host has a route of its own. Such a route wins
// over the unreachable route, so the kill switch must let its packets pass too.
// The function ignores the route for the gateway's own overlay address, which would split the mesh's /48 into 80 prefixes.
func withoutHostRoutes(held []netip.Prefix, own netip.Addr, facts hostnet.Facts) (parts []netip.Prefix) {
	for _, p := range held {
		var routed []netip.Prefix
		for _, r := range slices.AppendSeq(slices.Clone(facts.LAN), facts.Routes.Within(p)) {
			if cidr.Covers(p, r.Prefix) && r.Prefix != cidr.Host(own) {
				routed = append(routed, r.Prefix)
			}
		}
		parts = append(parts, cidr.Subtract(p, routed)...)
	}
	return cidr.Normalize(parts)
}

// readKillSwitch reads killSwitchFile. It returns the zero value if there is no file.
func readKillSwitch(dir string) (storedKillSwitch, error) {
	name := filepath.Join(dir, killSwitchFile)
	data, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return storedKillSwitch{}, nil
	}
	if err != nil {
		return storedKillSwitch{}, err
	}
	stored, err := parseKillSwitch(data)
	if err != nil {
		return storedKillSwitch{}, fmt.Errorf("%s: %w; the next start of the gateway writes the file again", name, err)
	}
	return stored, nil
}

// maxLinkName is IFNAMSIZ without the final NUL.
const maxLinkName = 15

func parseKillSwitch(data []byte) (stored storedKillSwitch, _ error) {
	if err := json.Unmarshal(data, &stored); err != nil {
		return stored, err
	}
	if stored.Version != killSwitchVersion {
		return stored, fmt.Errorf("format version %d, want %d", stored.Version, killSwitchVersion)
	}
	hasLongSenderLink := slices.ContainsFunc(stored.Senders, func(s hostnet.Sender) bool { return len(s.Link) > maxLinkName })
	hasBadUplink := slices.ContainsFunc(stored.Uplinks, func(name string) bool { return name == "" || len(name) > maxLinkName })
	hasBadInterface := stored.Interface == "" || len(stored.Interface) > maxLinkName
	if hasBadInterface || hasLongSenderLink || hasBadUplink {
		return stored, errors.New("an interface name is missing or too long")
	}
	lacksSource := slices.ContainsFunc(stored.Senders, func(s hostnet.Sender) bool { return !s.From.IsValid() })
	hasEmptyPrefix := slices.Contains(slices.Concat(stored.Except, stored.Mesh), netip.Prefix{})
	if len(stored.Senders) == 0 || lacksSource || hasEmptyPrefix {
		return stored, errors.New("a prefix is missing")
	}
	return stored, nil
}

// storeKillSwitch writes killSwitchFile if its content differs. For a kill switch without senders, it deletes the file.
func storeKillSwitch(dir, link string, s fw.KillSwitch) error {
	if len(s.Senders) == 0 {
		return removeFile(dir, killSwitchFile)
	}
	data, err := json.Marshal(storedKillSwitch{killSwitchVersion, link, s})
	if err != nil {
		return err
	}
	return updateFile(dir, killSwitchFile, data)
}

// removeKillSwitch deletes the nftables table of the kill switch. A kernel without nftables is no error.
func removeKillSwitch(link string) error {
	if err := fw.SetKillSwitch(link, fw.KillSwitch{}); !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	return nil
}
