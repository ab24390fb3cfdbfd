package command

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// peerTable returns a table with a row for every other gateway. MTU and SOFTWARE are filled in only if the peer's MTU is
// smaller or its software differs, and LOSS only if some peer has loss. The table drops the columns that stay empty.
func peerTable(s ctl.Status, before *ctl.Status) *table {
	t := &table{fitWidth: true}
	rx, tx := ">RX", ">TX"
	if before != nil {
		rx, tx = ">RX/s", ">TX/s"
	}
	t.head("SITE", "GATEWAY", "STATE", ">AGE", ">RTT", ">LOSS", ">MTU", rx, tx, "PATH", "SOFTWARE")
	losses := slices.ContainsFunc(s.Peers, func(p core.PeerStatus) bool { return p.State == core.PeerUp && p.Loss > 0 })
	for _, p := range s.Peers {
		rtt, loss, mtu := text(""), text(""), text("")
		if p.MTU > 0 && p.MTU < s.Self.MTU {
			mtu = text(strconv.Itoa(p.MTU))
		}
		if p.State == core.PeerUp {
			rtt = text(milliseconds(p.RTT) + "ms")
		}
		if p.State == core.PeerUp && losses {
			loss = lossCell(p.Loss)
		}
		received, sent := peerTraffic(p, s, before)
		t.add(text(p.Site), text(p.Gateway), stateCell(p), text(age(s.Time, p.Since)), rtt, loss, mtu,
			text(compactSize(received)), text(compactSize(sent)), text(pathOf(p)), text(when(p.Software != software(), p.Software)))
	}
	return t
}

// namesContainSites reports whether the name of every gateway begins with "gw-" and the name of its site.
func namesContainSites(list []core.PeerStatus) bool {
	for _, p := range list {
		if !strings.HasPrefix(p.Gateway, "gw-"+p.Site) {
			return false
		}
	}
	return true
}

// compactSize removes the space between a size and its unit, for tables.
func compactSize(size string) string { return strings.ReplaceAll(size, " ", "") }

// stateCell returns the column STATE. A blocked or one-way peer answers probes but has no working tunnel. Its State is
// just "unreachable", so these two cases come first.
func stateCell(p core.PeerStatus) cell {
	switch {
	case p.Blocked:
		return styled("blocked", bad)
	case p.OneWay:
		return styled("one-way", bad)
	}
	switch p.State {
	case core.PeerUp:
		return styled(string(p.State), good)
	case core.PeerKnown:
		return styled("not connected", poor)
	case core.PeerLeft:
		return styled(string(p.State), poor)
	default:
		return styled(string(p.State), bad)
	}
}

// printPathReasons names the peers whose paths are pinned by the configuration, or were chosen for loss or latency.
// A blocked path is left out, because the status has a warning for it.
func printPathReasons(w io.Writer, peers []core.PeerStatus) {
	for _, reason := range []struct {
		is   core.PathReason
		text string
	}{
		{core.PathPinned, "pinned by the configuration"},
		{core.PathLoss, "chosen for less packet loss"},
		{core.PathLatency, "chosen for lower latency"},
	} {
		var names []string
		for _, p := range peers {
			if p.PathReason == reason.is {
				names = append(names, p.Gateway)
			}
		}
		if len(names) > 0 {
			fmt.Fprintf(w, "path %s\n", wrapped(w, "path ", printable(reason.text+": "+strings.Join(names, ", "))))
		}
	}
}

// pathOf returns the column PATH: the name of the relay if it is known, or else the underlay address in use.
func pathOf(p core.PeerStatus) string {
	switch {
	case p.Relay != "":
		return "through " + p.Relay
	case !p.Path.IsValid():
		return ""
	case p.Relayed:
		return p.Path.String() + " relayed"
	case p.TLS:
		return p.Path.String() + " over TLS"
	default:
		return p.Path.String()
	}
}

func lossCell(loss float64) cell {
	shown := strconv.FormatFloat(100*loss, 'f', 0, 64) + "%"
	switch {
	case loss >= 0.1:
		return styled(shown, bad)
	case loss > 0:
		return styled(shown, poor)
	}
	return text(shown)
}

// peerTraffic returns the byte counts of p since its start, or its rates since before.
func peerTraffic(p core.PeerStatus, s ctl.Status, before *ctl.Status) (received, sent string) {
	if before == nil {
		return size(p.RxBytes), size(p.TxBytes)
	}
	i := slices.IndexFunc(before.Peers, func(old core.PeerStatus) bool { return old.ID == p.ID })
	seconds := s.Time.Sub(before.Time).Seconds()
	if i < 0 || seconds <= 0 {
		return "", ""
	}
	old := before.Peers[i]
	return rate(old.RxBytes, p.RxBytes, seconds), rate(old.TxBytes, p.TxBytes, seconds)
}

// rate formats the growth of a byte counter per second.
func rate(before, now uint64, seconds float64) string {
	if now < before { // the counters were reset
		before = 0
	}
	return size(uint64(float64(now-before) / seconds))
}
