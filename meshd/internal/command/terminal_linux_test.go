package command

import (
	"bytes"
	"io"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// terminal collects output, and has the size of a pseudo-terminal.
type terminal struct {
	bytes.Buffer
	tty *os.File
}

func (t *terminal) Fd() uintptr { return t.tty.Fd() }

func newTerminal(t *testing.T, columns uint16) *terminal {
	t.Helper()
	tty, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = tty.Close() })
	if err := unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: columns}); err != nil {
		t.Fatal(err)
	}
	return &terminal{tty: tty}
}

func shown(t *testing.T, columns uint16, s ctl.Status) string {
	t.Helper()
	out := newTerminal(t, columns)
	printStatus(out, s, nil, false)
	return out.String()
}

// What is seen most is what a terminal of 80 columns shows in one piece.
func TestStatusFitsAPage(t *testing.T) {
	s := newStatusOfMany()
	s.Peers = s.Peers[:0]
	for i, site := range []string{"zurich", "lagos", "lima"} {
		s.Peers = append(s.Peers, core.PeerStatus{
			Gateway: "gw-" + site, Site: site, ID: site, State: core.PeerUp, Path: netip.MustParseAddrPort("203.0.113.10:17946"),
			RTT: 156 * time.Millisecond, Since: now.Add(-49 * time.Hour), RxBytes: 999_000_000, TxBytes: uint64(i),
		})
	}
	s.Peers[2].State = core.PeerUnreachable
	checkGolden(t, "status-usual", func(w io.Writer) { _, _ = io.WriteString(w, shown(t, 80, s)) })
	long := newStatusOfMany()
	long.Attachments = newAttachments()
	long.Self.Overlay = netip.MustParseAddr("fd04:c81b:5e37:d9d7:8a91:26e5:edad:ba94")
	for range 20 {
		long.Self.Endpoints = append(long.Self.Endpoints, netip.MustParseAddrPort("[2001:db8:1234:5678:9abc:def0:1234:5678]:17946"))
	}
	for i := range long.Peers {
		long.Peers[i].Site, long.Peers[i].Gateway = strings.Repeat("s", 63), strings.Repeat("g", 63)
		long.Peers[i].Path = long.Self.Endpoints[5]
	}
	for name, s := range map[string]ctl.Status{"usual": s, "long": long, "many": newStatusOfMany()} {
		b := newTerminal(t, 80)
		printStatus(b, s, nil, false)
		printStatus(b, s, &s, false)
		for line := range strings.Lines(b.String()) {
			if n := utf8.RuneCountInString(strings.TrimSuffix(line, "\n")); n > 80 && !strings.HasPrefix(strings.TrimSpace(line), "meshd replace ") {
				t.Errorf("%s: %d characters: %s", name, n, line)
			}
		}
	}
}

func TestPeerTakesOneLineWhereItCan(t *testing.T) {
	s := newStatusOfMany()
	s.Peers = s.Peers[:1]
	s.Peers[0].Site, s.Peers[0].Gateway = "frankfurt-office-1", "gw-frankfurt-office-1"
	var piped bytes.Buffer
	printStatus(&piped, s, nil, false)
	whole := regexp.MustCompile(`gw-frankfurt-office-1 .*10\.4\.0\.91`)
	for name, out := range map[string]string{"a pipe": piped.String(), "200 columns": shown(t, 200, s), "80 columns": shown(t, 80, s)} {
		if !whole.MatchString(out) {
			t.Errorf("%s:\n%s", name, out)
		}
	}
	if out := shown(t, 50, s); whole.MatchString(out) || !strings.Contains(out, "10.4.0.91") {
		t.Errorf("50 columns:\n%s", out)
	}
}

func TestWrappingKeepsCommandsAndCountsWhole(t *testing.T) {
	for _, whole := range []string{
		"fix: tc qdisc replace dev eth0 root fq_codel; true",
		"fix, on gw-b: nft insert rule inet filter forward iifname pm0 accept",
		"meshd grants add gw-zurich --prefix 192.168.11.0/24, and",
		"(sysctl -w net.ipv4.ip_forward=1)",
		"3 queue.no_session",
	} {
		text := "some words that come first; " + whole
		if got := wrapped(io.Discard, "label ", text); got != text {
			t.Errorf("in a pipe: %q", got)
		}
		for columns := uint16(10); columns < 100; columns++ {
			got := wrapped(newTerminal(t, columns), "label ", text)
			if !strings.Contains(got, strings.TrimSuffix(whole, " and")) || strings.Join(strings.Fields(got), " ") != text {
				t.Errorf("%d columns: %q", columns, got)
			}
		}
	}
}
