package vyos

import (
	"strings"
)

// detectVersion sets the VyOS release of the result. It takes the release from the options, or else from the comment at
// the end of config.boot, or else infers it from the commands.
func (im *importer) detectVersion() {
	im.out.Version = im.options.Version
	if im.out.Version != 0 {
		return
	}
	if v, known := releaseOf(im.release); known {
		im.out.Version = v
		return
	}
	lowest, highest, line := im.versionRange()
	switch {
	case lowest > highest:
		im.out.Warn(line, "--vyos-version", "this line and others are of different vyos versions; assuming %v", lowest)
		im.out.Version = lowest
	case lowest == highest:
		im.out.Version = lowest
	case highest == V13:
		// The commands fit both 1.2 and 1.3. Assume 1.3, whose failure-count is often misread: it is seconds, not a number of pings.
		im.out.Warn(0, "--vyos-version 1.2 or 1.3", "vyos 1.2 and 1.3 look the same here; assuming 1.3, whose failure-count is in seconds")
		im.out.Version = V13
	case lowest == V14: // the commands fit both 1.4 and 1.5
		im.out.Version = V14
	default:
		im.out.Warn(0, "--vyos-version 1.2, 1.3, 1.4 or 1.5", "nothing here tells the version of vyos; assuming 1.4")
		im.out.Version = V14
	}
}

// versionRange returns the range of releases that have all commands of the configuration. lowest is above highest if the
// commands contradict each other. line is the line of the last checked command that only some releases have.
func (im *importer) versionRange() (lowest, highest Version, line int) {
	lowest, highest = V12, V15
	found := func(n *node, low, high Version) { // only the releases from low to high have the setting n
		if n != nil {
			lowest = max(lowest, low)
			highest = min(highest, high)
			line = n.line
		}
	}
	all := im.root.get("interfaces", "openvpn")
	for _, name := range all.values() {
		t := all.get(name)
		// Only 1.2 has the cipher directly after "encryption". cipherNamed lacks des and bf256, which the gateway does not support.
		for _, word := range t.get("encryption").values() {
			if _, isCipher := cipherNamed(word); isCipher || word == "des" || word == "bf256" {
				found(t.get("encryption"), V12, V12)
			}
		}
		found(t.get("encryption", "cipher"), V13, V15)
		found(t.get("encryption", "data-ciphers-fallback"), V15, V15)
		found(t.get("shared-secret-key-file"), V12, V13)
		found(t.get("shared-secret-key"), V14, V15)
		found(t.get("tls", "cert-file"), V12, V13)
		found(t.get("tls", "crypt-file"), V13, V13)
		found(t.get("tls", "certificate"), V14, V15)
		found(t.get("tls", "peer-fingerprint"), V14, V15)
		found(t.get("ip-version"), V15, V15)
	}
	found(im.root.get("pki"), V14, V15)
	found(im.root.get("protocols", "static", "interface-route"), V12, V13)
	found(im.root.get("protocols", "static", "interface-route6"), V12, V13)
	found(im.root.get("firewall", "ipv4"), V14, V15)
	return lowest, highest, line
}

// releaseOf returns the release line of the version in the last line of a config.boot, and reports whether it is known.
// Examples are 1.2.6, 1.4-rolling-202306080317 and 2025.09.10-0018-rolling. A version of EdgeOS, such as v2.0.9, counts
// as 1.2: both systems come from Vyatta, and set up OpenVPN alike.
func releaseOf(text string) (Version, bool) {
	if strings.HasPrefix(text, "v1.") || strings.HasPrefix(text, "v2.") || strings.HasPrefix(text, "v3.") { // EdgeOS
		return V12, true
	}
	// A rolling release that is named after its date.
	if year, _, dotted := strings.Cut(text, "."); dotted && len(year) == 4 && strings.HasPrefix(year, "20") {
		return V15, true
	}
	for v := V12; v <= V15; v++ {
		if strings.HasPrefix(text, v.String()) {
			return v, true
		}
	}
	return 0, false
}
