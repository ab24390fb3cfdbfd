package wgpeer

import (
	"regexp"
	"strings"
	"unicode"
)

// WireGuard has no names, so generators write them in comments:
//
//	### begin anna ###     above [Peer]   PiVPN; "### end anna ###" follows the section
//	# BEGIN_PEER anna      above          Nyr's wireguard-install; "# END_PEER anna" follows
//	### Client anna        above          angristan's wireguard-install
//	# Client: anna (ID)    above          wg-easy
//	# Name: anna           above          wireguard-ui, among ID, Email and dates
//	# peer_anna            below [Peer]   linuxserver's image
//	# friendly_name = anna below          for the Prometheus exporter

// nameRank orders the comments of one peer; the highest gives the name.
type nameRank int

const (
	rankNone     nameRank = iota
	rankWithin            // a few words among or after the settings
	rankAbove             // a few words above [Peer]
	rankBelow             // a few words between [Peer] and the first setting
	rankLabelled          // "Client anna"
	rankNamed             // "Name: anna"
)

type candidate struct {
	name string
	text string // as the comment has it
	rank nameRank
}

// namer gives each comment to one peer at most.
type namer struct {
	peer     *candidate  // of the current section; nil in [Interface]
	settings bool        // the section has had a setting
	detached bool        // an empty line has followed its last setting
	pending  []candidate // the comments since that setting
}

// section begins a section. peer is nil for [Interface].
func (n *namer) section(peer *candidate) {
	n.peer, n.settings, n.detached = peer, false, false
	n.flush(rankAbove)
}

// setting notes a setting: the comments before it were within the section.
func (n *namer) setting() {
	n.flush(rankWithin)
	n.settings, n.detached = true, false
}

// empty notes an empty line, or the end: comments that directly follow a section are a part of it.
func (n *namer) empty() {
	if n.settings && !n.detached && n.peer != nil {
		n.flush(rankWithin)
	}
	n.detached = true
}

// comment takes what follows "#" in a line.
func (n *namer) comment(text string, afterSetting bool) {
	text = strings.Trim(text, "# \t\r\n")
	c := nameIn(text)
	switch {
	case endOfPeer.MatchString(text): // the comments so far were about a disabled peer
		n.pending = nil
	case !strings.ContainsFunc(c.text, isAlphanumeric):
	case afterSetting:
		n.offer(c, rankWithin)
	case n.peer != nil && !n.settings:
		n.offer(c, rankBelow)
	default:
		n.pending = append(n.pending, c)
	}
}

func (n *namer) flush(place nameRank) {
	for _, c := range n.pending {
		n.offer(c, place)
	}
	n.pending = nil
}

// offer names the current peer unless it has a better name. Of equal ones, that nearest to [Peer] stays.
func (n *namer) offer(c candidate, place nameRank) {
	c.rank = max(c.rank, place)
	if n.peer != nil && (c.rank > n.peer.rank || c.rank == n.peer.rank && place == rankAbove) {
		*n.peer = c
	}
}

var (
	endOfPeer = regexp.MustCompile(`(?i)^(\[disabled\][# ]*)?(\[peer\]|(publickey|presharedkey|allowedips)\s*=|end(_peer)?(\s|$))`)
	named     = regexp.MustCompile(`(?i)^(?:-WGP- |_)?(?:(?:friendly|display|client|peer|user|device)[_ ]?)?name#?(?:\s*[:=]\s*|\s+)(.*)`)
	jsonName  = regexp.MustCompile(`^friendly_json\s*=.*"(?:user_?)?name"\s*:\s*"([^"]*)"`)
	labelled  = regexp.MustCompile(`(?i)^(?:begin(?:_peer)?|client|peer|user|device)(?:\s*[:=]\s*|\s+)(.*)`)
	// details follow a name: an ID in parentheses, or an address and dates after a slash.
	details = regexp.MustCompile(`\s+(\([^()]*\)$|/ .*)`)
)

// nameIn returns the name in a comment, with a rank if the comment says that it is one.
func nameIn(comment string) candidate {
	comment = details.ReplaceAllString(comment, "")
	for _, form := range []struct {
		pattern *regexp.Regexp
		rank    nameRank
	}{{jsonName, rankNamed}, {named, rankNamed}, {labelled, rankLabelled}} {
		if m := form.pattern.FindStringSubmatch(comment); m != nil && (strings.ContainsAny(comment, ":=") || isShort(m[1])) {
			return candidate{label(m[1]), strings.TrimSpace(m[1]), form.rank}
		}
	}
	if strings.ContainsAny(comment, ":=[") || !isShort(comment) { // another property, or a sentence
		return candidate{}
	}
	return candidate{label(comment), comment, rankNone}
}

func isShort(text string) bool { return len(strings.Fields(text)) <= 3 }

func isAlphanumeric(r rune) bool { return unicode.IsLetter(r) || unicode.IsDigit(r) }

// sameLetters reports whether two names differ in punctuation at most.
func sameLetters(a, b string) bool {
	letters := func(s string) string {
		return strings.Join(strings.FieldsFunc(s, func(r rune) bool { return !isAlphanumeric(r) }), "")
	}
	return letters(a) == letters(b)
}

// maxName is the longest name that a configuration takes.
const maxName = 32

// label reduces text to what a configuration takes as a name.
func label(text string) string {
	name := strings.Map(func(r rune) rune {
		switch {
		case r >= '0' && r <= '9', r >= 'A' && r <= 'Z', r >= 'a' && r <= 'z', strings.ContainsRune("._-", r):
			return r
		}
		return -1
	}, strings.Join(strings.Fields(strings.ReplaceAll(text, "@", " ")), "-"))
	name = strings.Trim(name, ".-")
	return name[:min(len(name), maxName)]
}
