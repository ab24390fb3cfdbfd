package command

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// attachmentTable has a line for every attached router and WireGuard peer.
func attachmentTable(s ctl.Status, before *ctl.Status) *table {
	t := &table{fitWidth: true}
	rx, tx := ">RX", ">TX"
	if before != nil {
		rx, tx = ">RX/s", ">TX/s"
	}
	t.head("NAME", "STATE", "PEER", "MODE", "CIPHER", "PREFIXES", rx, tx, ">AGE", "DROPPED")
	for _, a := range s.Attachments {
		peer := ""
		if a.Peer.IsValid() {
			peer = a.Peer.String() + " " + a.Transport
		}
		received, sent := attachmentTraffic(a, s, before)
		t.add(text(a.Name), routerState(a.State), text(peer), text(a.Mode), text(cipherOf(a)), text(attachedPrefixes(a)),
			text(compactSize(received)), text(compactSize(sent)), text(age(s.Time, a.Since)), text(attachmentDrops(a)))
	}
	return t
}

func routerState(s attach.State) cell {
	switch s {
	case attach.StateUp:
		return styled(string(s), good)
	case attach.StateConnecting:
		return styled(string(s), poor)
	default:
		return styled(string(s), bad)
	}
}

// cipherOf names the cipher and the digest; an AEAD cipher has no digest.
func cipherOf(a attach.Status) string {
	if a.Digest == "" || a.Cipher == "" {
		return a.Cipher
	}
	return a.Cipher + "/" + a.Digest
}

func attachedPrefixes(a attach.Status) string {
	words := make([]string, len(a.Prefixes))
	for i, p := range a.Prefixes {
		words[i] = p.String()
	}
	text := strings.Join(words, ", ")
	if a.Priority != 0 {
		text += fmt.Sprintf(" (priority %d)", a.Priority)
	}
	return text
}

// routineDrops are the drop reasons that also occur at a healthy attachment. They count its router solicitations, and
// the packets that this host sent before the attachment connected.
var routineDrops = []string{attach.DropLinkLocal, attach.DropIPv6Source, openvpn.ReasonNoPeer.String()}

// attachmentDrops lists the numbers of dropped packets, by reason. It leaves out routineDrops.
func attachmentDrops(a attach.Status) string {
	var words []string
	for _, reason := range slices.Sorted(maps.Keys(a.Dropped)) {
		if slices.Contains(routineDrops, reason) {
			continue
		}
		words = append(words, fmt.Sprintf("%s %d", reason, a.Dropped[reason]))
	}
	return strings.Join(words, ", ")
}

// attachmentTraffic returns a router's byte counts since the start, or its rates since before.
func attachmentTraffic(a attach.Status, s ctl.Status, before *ctl.Status) (received, sent string) {
	if before == nil {
		return size(a.RxBytes), size(a.TxBytes)
	}
	i := slices.IndexFunc(before.Attachments, func(old attach.Status) bool { return old.Name == a.Name })
	seconds := s.Time.Sub(before.Time).Seconds()
	if i < 0 || seconds <= 0 {
		return "", ""
	}
	old := before.Attachments[i]
	return rate(old.RxBytes, a.RxBytes, seconds), rate(old.TxBytes, a.TxBytes, seconds)
}
