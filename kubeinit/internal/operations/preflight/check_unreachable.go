package preflight

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// unreachable reports the hosts that are not usable over SSH. If no host of a site answers while other sites do,
// the site gets a single finding.
func (ck *checker) unreachable() {
	ck.lost = make(map[string]bool)
	for i := range ck.inv.Sites {
		s := &ck.inv.Sites[i]
		ck.lost[s.Name] = ck.skippedSite(s)
		if hosts := ck.silentSite(s); len(hosts) > 1 {
			ck.lost[s.Name] = true
			ck.add("site-unreachable", SeverityError, hosts,
				fmt.Sprintf("no host of site %s answers (%s)%s: %s", s.Name, list(hosts), ck.cutOff(s), ck.reports[hosts[0]].Error), ck.siteFix(s))
		}
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		if r := ck.reports[h.Name]; r.Error != "" && r.Reason != ReasonSkipped && !(ck.lost[h.Site] && r.Reason == ReasonSilent) {
			ck.unreachableHost(h, r)
		}
	}
}

// skippedSite reports whether a site has hosts, and the run leaves out all of them.
func (ck *checker) skippedSite(s *inventory.Site) (skipped bool) {
	for _, h := range ck.inv.Hosts {
		if h.Site == s.Name {
			if skipped = ck.reports[h.Name].Reason == ReasonSkipped; !skipped {
				break
			}
		}
	}
	return skipped
}

// silentSite returns the hosts of a site if none of them answers and one elsewhere does.
func (ck *checker) silentSite(s *inventory.Site) []string {
	var silent []string
	elsewhere := false
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		r := ck.reports[h.Name]
		switch {
		case h.Site != s.Name:
			elsewhere = elsewhere || r.Error == ""
		case r.Reason != ReasonSilent:
			return nil
		default:
			silent = append(silent, h.Name)
		}
	}
	if !elsewhere {
		return nil
	}
	return silent
}

// cutOff says which gateways of other sites do not reach the site either.
func (ck *checker) cutOff(s *inventory.Site) string {
	var cut []string
	for i := range ck.inv.Hosts {
		r := ck.reports[ck.inv.Hosts[i].Name]
		if r.Facts == nil || r.Facts.Mesh == nil {
			continue
		}
		peers := ck.peersIn(r.Facts.Mesh, s)
		if len(peers) > 0 && !slices.ContainsFunc(peers, func(p facts.MeshPeer) bool { return p.State == "up" }) {
			cut = append(cut, r.Name)
		}
	}
	if len(cut) == 0 {
		return ""
	}
	return ", and in the mesh it is unreachable from " + list(cut)
}

// siteFix returns the command that diagnoses an unreachable site, if possible from a gateway that answers.
func (ck *checker) siteFix(s *inventory.Site) string {
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		r := ck.reports[h.Name]
		if r.Facts == nil || r.Facts.Mesh == nil {
			continue
		}
		if peers := ck.peersIn(r.Facts.Mesh, s); len(peers) > 0 {
			return fmt.Sprintf("on %s: meshd ping %s   # then, at site %s: systemctl status meshd, and check its uplink", h.Name, peers[0].Gateway, s.Name)
		}
	}
	return fmt.Sprintf("ping %s   # then check the gateway and the uplink of site %s", ck.inv.Host(ck.silentSite(s)[0]).NodeIP, s.Name)
}

var sudoUser = regexp.MustCompile(`user ([\w.@-]+)`)

func (ck *checker) unreachableHost(h *inventory.Host, r *HostReport) {
	id, text, fix := "host-unreachable", "is not usable over SSH", fmt.Sprintf("ssh %s true", sshTarget(h))
	switch r.Reason {
	case ReasonKeyUnknown:
		id, text, fix = "host-key-unknown", "has an unknown host key", r.Fix+"   # after comparing the fingerprint on the machine"
	case ReasonKeyChanged:
		id, text = "host-key-changed", "has a changed host key"
		fix = "find out which machine answers at that address"
		if r.Fix != "" {
			fix = r.Fix + "   # only if the machine was reinstalled; otherwise this may be a man-in-the-middle attack"
		}
	case ReasonLogin:
		id, text, fix = "host-login", "refuses the SSH login", "ssh-copy-id "+sshTarget(h)
		switch key := host.Quote(h.SSH.Key); {
		case h.SSH.Key == "":
		case strings.Contains(r.Error, "bad permissions"):
			fix = "chmod 600 " + key
		case strings.Contains(r.Error, "No such file"):
			fix = "ls -l " + key
		default:
			fix = "ssh-copy-id -i " + key + " " + sshTarget(h)
		}
		fix += "   # or name another key as ssh.key in the inventory"
	case ReasonSudo:
		id, text = "host-sudo", "does not let the SSH user become root"
		user, rule := h.SSH.User, "%s ALL=(ALL) NOPASSWD: ALL"
		if m := sudoUser.FindStringSubmatch(r.Error); m != nil { // ssh_config may have chosen it
			user = m[1]
		}
		if strings.Contains(r.Error, "requires a terminal") {
			rule = "Defaults:%s !requiretty"
		}
		fix = fmt.Sprintf("on %s: echo '%s' >> /etc/sudoers.d/kubeinit", h.Name, fmt.Sprintf(rule, user))
		if strings.Contains(r.Error, "for a password") {
			fix += "   # or run kubeinit in a terminal, where it prompts for the password"
		}
	case ReasonStalled:
		id, text = "host-stalled", "is not usable over SSH"
		fix = fmt.Sprintf("ping -M do -s 1372 %s   # reduce the size until it passes; then let ICMP \"fragmentation needed\" pass on the routers between, or lower the MTU of %s", address(h), h.Name)
	}
	ck.add(id, SeverityError, []string{h.Name}, fmt.Sprintf("%s %s: %s", h.Name, text, r.Error), fix)
}

// address is where a host is looked for.
func address(h *inventory.Host) string { return cmp.Or(h.SSH.Address, h.NodeIP.String()) }

// findingKey is a finding without the name of its host.
type findingKey struct {
	id       string
	severity Severity
	text     string
	fix      string
}

// addOrMerge merges the identical findings of several hosts.
func (ck *checker) addOrMerge(l findingKey, name string) {
	if i, ok := ck.byKey[l]; ok {
		f := &ck.findings[i]
		if !slices.Contains(f.Hosts, name) {
			f.Hosts = append(f.Hosts, name)
		}
		others := f.Hosts[1:]
		f.Text = fmt.Sprintf("%s %s (also %s)", f.Hosts[0], l.text, list(others))
		f.Fix = fmt.Sprintf("on %s: %s", list(f.Hosts), l.fix)
		return
	}
	ck.byKey[l] = len(ck.findings)
	ck.add(l.id, l.severity, []string{name}, name+" "+l.text, "on "+name+": "+strings.TrimSpace(l.fix))
}

// InventoryFindings are the findings of an inventory that cannot be used, in the form of
// those of hosts.
func InventoryFindings(found inventory.Faults) []Finding {
	findings := make([]Finding, len(found))
	for i, f := range found {
		want := f.Want
		f.Want = ""
		findings[i] = Finding{ID: "inventory", Severity: SeverityError, Text: plain(f.Error()), Fix: plain(fmt.Sprintf("in line %d of %s: %s", f.Line, f.File, want))}
		if want == "" || f.Line == 0 {
			findings[i].Fix = plain(strings.TrimSuffix(fmt.Sprintf("correct %s: %s", f.File, want), ": "))
		}
	}
	return findings
}
