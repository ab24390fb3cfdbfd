package preflight

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight/facts"
)

// away judges the hosts that cannot be worked on. Where not one host of a site
// answers while others do, that is one fault of the site.
func (j *judge) away() {
	j.lost = make(map[string]bool)
	for i := range j.inv.Sites {
		s := &j.inv.Sites[i]
		j.lost[s.Name] = j.skippedSite(s)
		if hosts := j.silentSite(s); len(hosts) > 1 {
			j.lost[s.Name] = true
			j.add("site-unreachable", SeverityFault, hosts,
				fmt.Sprintf("no host of site %s answers (%s)%s: %s", s.Name, list(hosts), j.cutOff(s), j.reports[hosts[0]].Error), j.siteCure(s))
		}
	}
	for i := range j.inv.Hosts {
		h := &j.inv.Hosts[i]
		if r := j.reports[h.Name]; r.Error != "" && r.Reason != ReasonSkipped && !(j.lost[h.Site] && r.Reason == ReasonSilent) {
			j.awayHost(h, r)
		}
	}
}

// skippedSite reports whether a site has hosts, and the run leaves out all of them.
func (j *judge) skippedSite(s *inventory.Site) (skipped bool) {
	for _, h := range j.inv.Hosts {
		if h.Site == s.Name {
			if skipped = j.reports[h.Name].Reason == ReasonSkipped; !skipped {
				break
			}
		}
	}
	return skipped
}

// silentSite returns the hosts of a site if none of them answers and one elsewhere does.
func (j *judge) silentSite(s *inventory.Site) []string {
	var silent []string
	elsewhere := false
	for i := range j.inv.Hosts {
		h := &j.inv.Hosts[i]
		r := j.reports[h.Name]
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
func (j *judge) cutOff(s *inventory.Site) string {
	var cut []string
	for i := range j.inv.Hosts {
		r := j.reports[j.inv.Hosts[i].Name]
		if r.Facts == nil || r.Facts.Mesh == nil {
			continue
		}
		peers := j.peersIn(r.Facts.Mesh, s)
		if len(peers) > 0 && !slices.ContainsFunc(peers, func(p facts.MeshPeer) bool { return p.State == "up" }) {
			cut = append(cut, r.Name)
		}
	}
	if len(cut) == 0 {
		return ""
	}
	return ", and in the mesh it is unreachable from " + list(cut)
}

// siteCure is where to look for a lost site: at a gateway that answers.
func (j *judge) siteCure(s *inventory.Site) string {
	for i := range j.inv.Hosts {
		h := &j.inv.Hosts[i]
		r := j.reports[h.Name]
		if r.Facts == nil || r.Facts.Mesh == nil {
			continue
		}
		if peers := j.peersIn(r.Facts.Mesh, s); len(peers) > 0 {
			return fmt.Sprintf("on %s: meshd ping %s   # then, at site %s: systemctl status meshd, and check its uplink", h.Name, peers[0].Gateway, s.Name)
		}
	}
	return fmt.Sprintf("ping %s   # then check the gateway and the uplink of site %s", j.inv.Host(j.silentSite(s)[0]).NodeIP, s.Name)
}

var sudoUser = regexp.MustCompile(`user ([\w.@-]+)`)

func (j *judge) awayHost(h *inventory.Host, r *HostReport) {
	id, text, cure := "host-unreachable", "is not usable over SSH", fmt.Sprintf("ssh %s true", sshTarget(h))
	switch r.Reason {
	case ReasonKeyUnknown:
		id, text, cure = "host-key-unknown", "has an unknown host key", r.Cure+"   # after comparing the fingerprint on the machine"
	case ReasonKeyChanged:
		id, text = "host-key-changed", "has a changed host key"
		cure = "find out which machine answers at that address"
		if r.Cure != "" {
			cure = r.Cure + "   # only if the machine was reinstalled; otherwise this may be a man-in-the-middle attack"
		}
	case ReasonLogin:
		id, text, cure = "host-login", "refuses the SSH login", "ssh-copy-id "+sshTarget(h)
		switch key := host.Quote(h.SSH.Key); {
		case h.SSH.Key == "":
		case strings.Contains(r.Error, "bad permissions"):
			cure = "chmod 600 " + key
		case strings.Contains(r.Error, "No such file"):
			cure = "ls -l " + key
		default:
			cure = "ssh-copy-id -i " + key + " " + sshTarget(h)
		}
		cure += "   # or name another key as ssh.key in the inventory"
	case ReasonSudo:
		id, text = "host-sudo", "does not let the SSH user become root"
		user, rule := h.SSH.User, "%s ALL=(ALL) NOPASSWD: ALL"
		if m := sudoUser.FindStringSubmatch(r.Error); m != nil { // ssh_config may have chosen it
			user = m[1]
		}
		if strings.Contains(r.Error, "requires a terminal") {
			rule = "Defaults:%s !requiretty"
		}
		cure = fmt.Sprintf("on %s: echo '%s' >> /etc/sudoers.d/kubeinit", h.Name, fmt.Sprintf(rule, user))
		if strings.Contains(r.Error, "for a password") {
			cure += "   # or run kubeinit in a terminal, where it prompts for the password"
		}
	case ReasonStalled:
		id, text = "host-stalled", "is not usable over SSH"
		cure = fmt.Sprintf("ping -M do -s 1372 %s   # reduce the size until it passes; then let ICMP \"fragmentation needed\" pass on the routers between, or lower the MTU of %s", address(h), h.Name)
	}
	j.add(id, SeverityFault, []string{h.Name}, fmt.Sprintf("%s %s: %s", h.Name, text, r.Error), cure)
}

// address is where a host is looked for.
func address(h *inventory.Host) string {
	if h.SSH.Address != "" {
		return h.SSH.Address
	}
	return h.NodeIP.String()
}

// likeness is what faults of hosts have in common but the name.
type likeness struct {
	id       string
	severity Severity
	text     string
	cure     string
}

// alike joins what several hosts have in the same way into one fault.
func (j *judge) alike(l likeness, name string) {
	if i, ok := j.likes[l]; ok {
		f := &j.faults[i]
		if !slices.Contains(f.Hosts, name) {
			f.Hosts = append(f.Hosts, name)
		}
		others := f.Hosts[1:]
		f.Text = fmt.Sprintf("%s %s (also %s)", f.Hosts[0], l.text, list(others))
		f.Cure = fmt.Sprintf("on %s: %s", list(f.Hosts), l.cure)
		return
	}
	j.likes[l] = len(j.faults)
	j.add(l.id, l.severity, []string{name}, name+" "+l.text, "on "+name+": "+strings.TrimSpace(l.cure))
}

// InventoryFaults are the faults of an inventory that cannot be used, in the form of
// those of hosts.
func InventoryFaults(found inventory.Faults) []Fault {
	faults := make([]Fault, len(found))
	for i, f := range found {
		want := f.Want
		f.Want = ""
		faults[i] = Fault{ID: "inventory", Severity: SeverityFault, Text: plain(f.Error()), Cure: plain(fmt.Sprintf("in line %d of %s: %s", f.Line, f.File, want))}
		if want == "" || f.Line == 0 {
			faults[i].Cure = plain(strings.TrimSuffix(fmt.Sprintf("correct %s: %s", f.File, want), ": "))
		}
	}
	return faults
}
