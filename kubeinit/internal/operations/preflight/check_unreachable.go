package preflight

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// checkUnreachable reports the hosts that are not usable over SSH. If a site has several hosts and none of them answers, while
// a host of another site does, the site gets a single finding. ck.absentSites records such sites, and the sites that the run
// skips, so that the checks of the mesh leave them out.
func (ck *checker) checkUnreachable() {
	ck.absentSites = make(map[string]bool)
	for i := range ck.inv.Sites {
		s := &ck.inv.Sites[i]
		ck.absentSites[s.Name] = ck.skippedSite(s)
		if hosts := ck.silentHostsOf(s); len(hosts) > 1 {
			ck.absentSites[s.Name] = true
			ck.add(check.SiteUnreachable, SeverityError, hosts,
				fmt.Sprintf("no host of site %s answers (%s)%s: %s", s.Name, list(hosts), ck.cutOffClause(s), ck.reports[hosts[0]].Error),
				ck.siteFix(s))
		}
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		r := ck.reports[h.Name]
		reportedWithSite := ck.absentSites[h.Site] && r.Reason == ReasonSilent
		if r.Error != "" && r.Reason != ReasonSkipped && !reportedWithSite {
			ck.addUnreachableHost(h, r)
		}
	}
}

// skippedSite reports whether a site has hosts, and the run leaves out all of them.
func (ck *checker) skippedSite(s *inventory.Site) (skipped bool) {
	for _, h := range ck.inv.Hosts {
		if h.Site != s.Name {
			continue
		}
		if ck.reports[h.Name].Reason != ReasonSkipped {
			return false
		}
		skipped = true
	}
	return skipped
}

// silentHostsOf returns the hosts of a site if none of them answers, while a host of another site does. Otherwise it returns nil.
func (ck *checker) silentHostsOf(s *inventory.Site) []string {
	var silent []string
	elsewhere := false // a host of another site is usable, so the workstation's own network works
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

// cutOffClause returns a clause that names the gateways which do not reach the site through the mesh either, or "".
func (ck *checker) cutOffClause(s *inventory.Site) string {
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
	return fmt.Sprintf("ping %s   # then check the gateway and the uplink of site %s", ck.inv.Host(ck.silentHostsOf(s)[0]).NodeIP, s.Name)
}

// sudoUser finds the name of the user in an error message about sudo.
var sudoUser = regexp.MustCompile(`user ([\w.@-]+)`)

// addUnreachableHost adds the finding for a host that is not usable over SSH. r.Reason determines the ID and the fix.
func (ck *checker) addUnreachableHost(h *inventory.Host, r *HostReport) {
	id, text, fix := check.HostUnreachable, "is not usable over SSH", fmt.Sprintf("ssh %s true", sshTarget(h))
	switch r.Reason {
	case ReasonKeyUnknown:
		id, text, fix = check.HostKeyUnknown, "has an unknown host key", r.Fix+"   # after comparing the fingerprint on the machine"
	case ReasonKeyChanged:
		id, text = check.HostKeyChanged, "has a changed host key"
		fix = "find out which machine answers at that address"
		if r.Fix != "" {
			fix = r.Fix + "   # only if the machine was reinstalled; otherwise this may be a man-in-the-middle attack"
		}
	case ReasonLogin:
		id, text, fix = check.HostLogin, "refuses the SSH login", "ssh-copy-id "+sshTarget(h)
		switch key := host.Quote(h.SSH.Key); {
		case h.SSH.Key == "": // the inventory names no key, so the fix above applies
		case strings.Contains(r.Error, "bad permissions"):
			fix = "chmod 600 " + key
		case strings.Contains(r.Error, "No such file"):
			fix = "ls -l " + key
		default:
			fix = "ssh-copy-id -i " + key + " " + sshTarget(h)
		}
		fix += "   # or name another key as ssh.key in the inventory"
	case ReasonSudo:
		id, text = check.HostSudo, "does not let the SSH user become root"
		user, rule := h.SSH.User, "%s ALL=(ALL) NOPASSWD: ALL"
		if m := sudoUser.FindStringSubmatch(r.Error); m != nil { // ssh_config may have chosen the user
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
		id, text = check.HostStalled, "is not usable over SSH"
		fix = fmt.Sprintf("ping -M do -s 1372 %s   # reduce the size until it passes; "+
			"then let ICMP \"fragmentation needed\" pass on the routers between, or lower the MTU of %s",
			sshAddress(h), h.Name)
	}
	ck.add(id, SeverityError, []string{h.Name}, fmt.Sprintf("%s %s: %s", h.Name, text, r.Error), fix)
}

// sshAddress returns the address at which SSH reaches a host.
func sshAddress(h *inventory.Host) string { return cmp.Or(h.SSH.Address, h.NodeIP.String()) }

// sshTarget returns the arguments with which the ssh command reaches a host.
func sshTarget(h *inventory.Host) string {
	target := sshAddress(h)
	if h.SSH.User != "" {
		target = h.SSH.User + "@" + target
	}
	if h.SSH.Port != 0 && h.SSH.Port != 22 {
		target = fmt.Sprintf("-p %d %s", h.SSH.Port, target)
	}
	return target
}
