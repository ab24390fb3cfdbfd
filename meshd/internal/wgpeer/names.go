package wgpeer

import (
	"regexp"
	"strings"
	"unicode"
)

// This file finds the names of peers. WireGuard has no such names, so the tools that generate files write them in comments:
//
//	### begin anna ###     above [Peer]   PiVPN; "### end anna ###" follows the section
//	# BEGIN_PEER anna      above          Nyr's wireguard-install; "# END_PEER anna" follows
//	### Client anna        above          angristan's wireguard-install
//	# Client: anna (ID)    above          wg-easy
//	# Name: anna           above          wireguard-ui, among ID, Email and dates
//	# peer_anna            below [Peer]   linuxserver's image
//	# friendly_name = anna below          for the Prometheus exporter

// nameRank orders the comments of one peer. The comment with the highest rank gives the name.
type nameRank int

const (
	rankNone     nameRank = iota
	rankWithin            // a few words among or after the settings
	rankAbove             // a few words above [Peer]
	rankBelow             // a few words between [Peer] and the first setting
	rankLabelled          // "Client anna"
	rankNamed             // "Name: anna"
)

// candidate is a possible name of a peer, taken from a comment.
type candidate struct {
	name string // reduced to a valid name
	text string // as the comment has it
	rank nameRank
}

// namer assigns each comment to at most one peer. The parser of the file calls one method for each line: section, setting,
// empty or comment. A comment on its own line after a setting may belong to the current section or to the next section,
// so the comment stays pending until a later line decides:
//
//   - A further setting assigns the comment to the current section.
//   - So does an empty line, unless another empty line already separates the comment from the peer's settings.
//   - The next section header assigns the comment to the new section.
type namer struct {
	peer       *candidate  // the best name of the current [Peer] so far; nil in [Interface]
	hadSetting bool        // the current section has had a setting
	detached   bool        // an empty line has followed the section's last setting
	pending    []candidate // the comments that are not assigned yet
}

// section begins a section, and assigns the pending comments to it. peer is nil for [Interface].
func (n *namer) section(peer *candidate) {
	n.peer = peer
	n.hadSetting = false
	n.detached = false
	n.flush(rankAbove)
}

// setting handles a line with a setting. The pending comments were within the current section.
func (n *namer) setting() {
	n.flush(rankWithin)
	n.hadSetting = true
	n.detached = false
}

// empty handles an empty line, or the end of the file. Comments that directly follow a peer's settings belong to that peer.
func (n *namer) empty() {
	if n.hadSetting && !n.detached && n.peer != nil {
		n.flush(rankWithin)
	}
	n.detached = true
}

// comment handles the text after a "#". afterSetting says that the same line has a setting before the comment.
func (n *namer) comment(text string, afterSetting bool) {
	text = strings.Trim(text, "# \t\r\n")
	c := nameIn(text)
	switch {
	case endOfPeer.MatchString(text): // the pending comments are about a peer that has ended or is commented out
		n.pending = nil
	case !strings.ContainsFunc(c.text, isAlphanumeric): // the comment has no name
	case afterSetting:
		n.offer(c, rankWithin)
	case n.peer != nil && !n.hadSetting:
		n.offer(c, rankBelow)
	default:
		n.pending = append(n.pending, c)
	}
}

// flush offers the pending comments to the current peer, with the rank of their place.
func (n *namer) flush(place nameRank) {
	for _, c := range n.pending {
		n.offer(c, place)
	}
	n.pending = nil
}

// offer makes c the name of the current peer unless the peer has a better name. Of two names with the same rank, the name
// nearest to the line [Peer] wins: the later name above that line, and the earlier name below it.
func (n *namer) offer(c candidate, place nameRank) {
	if n.peer == nil {
		return
	}
	c.rank = max(c.rank, place) // a keyword such as "Name:" outranks every place
	isNearer := c.rank == n.peer.rank && place == rankAbove
	if c.rank > n.peer.rank || isNearer {
		*n.peer = c
	}
}

var (
	// endOfPeer matches a commented-out line of a peer, and a marker such as "END_PEER anna".
	endOfPeer = regexp.MustCompile(`(?i)^(\[disabled\][# ]*)?(\[peer\]|(publickey|presharedkey|allowedips)\s*=|end(_peer)?(\s|$))`)
	// named, jsonName and labelled capture the name in "Name: anna", in the exporter's friendly_json, and in "Client anna".
	named    = regexp.MustCompile(`(?i)^(?:-WGP- |_)?(?:(?:friendly|display|client|peer|user|device)[_ ]?)?name#?(?:\s*[:=]\s*|\s+)(.*)`)
	jsonName = regexp.MustCompile(`^friendly_json\s*=.*"(?:user_?)?name"\s*:\s*"([^"]*)"`)
	labelled = regexp.MustCompile(`(?i)^(?:begin(?:_peer)?|client|peer|user|device)(?:\s*[:=]\s*|\s+)(.*)`)
	// details matches what may follow a name: an ID in parentheses, or an address and dates after a slash.
	details = regexp.MustCompile(`\s+(\([^()]*\)$|/ .*)`)
)

// nameIn returns the name in a comment, or the zero candidate. The candidate has a rank only if a keyword marks the name.
func nameIn(comment string) candidate {
	comment = details.ReplaceAllString(comment, "")
	for _, form := range []struct {
		pattern *regexp.Regexp
		rank    nameRank
	}{{jsonName, rankNamed}, {named, rankNamed}, {labelled, rankLabelled}} {
		m := form.pattern.FindStringSubmatch(comment)
		// Without ":" or "=", the keyword may be the first word of a sentence, so the name must be short.
		if m != nil && (strings.ContainsAny(comment, ":=") || isShort(m[1])) {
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

// maxName is the length of the longest peer name in meshd.yaml.
const maxName = 32

// label reduces text to a valid name for meshd.yaml. Spaces and "@" become hyphens, and other invalid characters are dropped.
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
