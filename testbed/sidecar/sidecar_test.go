package sidecar

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"io/fs"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"
)

var loopback = netip.MustParseAddr("127.0.0.1")

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustListen(t *testing.T) (*socket, uint16) {
	t.Helper()
	s, err := listen(netip.AddrPortFrom(loopback, 0))
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s, s.LocalAddr().(*net.UDPAddr).AddrPort().Port()
}

func TestWaitEndsWhenEveryFileHasContent(t *testing.T) {
	a, b := filepath.Join(t.TempDir(), "a"), filepath.Join(t.TempDir(), "b")
	must(t, errors.Join(os.WriteFile(a, []byte("zurich"), 0o644), os.WriteFile(b, nil, 0o644)))
	synctest.Test(t, func(t *testing.T) {
		cmd, done := newWait("/"), make(chan error, 1)
		cmd.SetContext(t.Context())
		go func() { done <- cmd.RunE(cmd, []string{a, b}) }()
		if time.Sleep(time.Minute + time.Millisecond); len(done) > 0 {
			t.Fatalf("ended early: %v", <-done)
		}
		must(t, os.WriteFile(b, []byte("x"), 0o644))
		must(t, <-done)
		if err := cmd.RunE(cmd, []string{a + "-typo"}); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("a file that is not mounted: %v", err)
		}
	})
}

func TestEveryProbeIsReportedOnce(t *testing.T) {
	s, port := mustListen(t)
	go func() { _ = s.echo(t.Context()) }()
	var samples []Sample
	must(t, probe(t.Context(), port, rounds(5, []netip.Addr{loopback}, time.Millisecond), func(s Sample) error {
		samples = append(samples, s)
		return nil
	}))
	if rtt, _ := Median(samples); len(samples) != 5 || rtt == 0 {
		t.Errorf("got %v", samples)
	}
}

func TestTimeInTheEchoServerIsSubtractedAndSilenceIsLoss(t *testing.T) {
	s, port := mustListen(t)
	server, _ := mustListen(t)
	now := time.Now()
	var got []Sample
	p := prober{s, Timeout, map[uint64]Sample{1: {To: loopback, Sent: now.Add(-time.Hour - time.Minute)}, 2: {To: loopback, Sent: now.Add(time.Hour)}},
		func(s Sample) error { got = append(got, s); return nil }}
	packet := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(reply), 1), uint64(time.Hour))
	for _, b := range [][]byte{packet[:ProbeSize-1], packet, packet} {
		_, err := server.WriteToUDPAddrPort(b, netip.AddrPortFrom(loopback, port))
		must(t, err)
	}
	for len(got) == 0 {
		must(t, p.collect(t.Context(), now.Add(-2*time.Hour)))
	}
	if len(got) != 1 || got[0].RTT < time.Minute-time.Second || got[0].RTT > time.Hour {
		t.Errorf("got %v, want one RTT of a minute", got)
	}
	p.pending[3] = Sample{To: loopback, Sent: now.Add(-2 * Timeout)}
	must(t, p.collect(t.Context(), now))
	if len(got) != 2 || got[1].RTT != 0 || len(p.pending) != 1 {
		t.Errorf("got %v, pending %v; want the old probe lost", got, p.pending)
	}
}

func TestTimeUntilAReplyIsReadIsNotPartOfTheRTT(t *testing.T) {
	s, port := mustListen(t)
	var got Sample
	p := prober{s, Timeout, map[uint64]Sample{0: {To: loopback, Sent: time.Now().Add(-time.Second)}}, func(s Sample) error { got = s; return nil }}
	_, err := s.WriteToUDPAddrPort(append([]byte(reply), make([]byte, 16)...), netip.AddrPortFrom(loopback, port))
	must(t, err)
	must(t, s.raw.Read(func(fd uintptr) bool {
		_, _, err := unix.Recvfrom(int(fd), make([]byte, ProbeSize), unix.MSG_PEEK)
		return err == nil
	}))
	arrived := time.Now()
	must(t, p.collect(t.Context(), arrived.Add(100*time.Millisecond)))
	if got.RTT == 0 || got.Sent.Round(0).Add(got.RTT).After(arrived) {
		t.Errorf("got %v for a reply that had arrived at %d", got, arrived.UnixMicro())
	}
}

func TestTimerNeverExpiresEarly(t *testing.T) {
	for _, d := range []time.Duration{-time.Second, 0, 20 * time.Millisecond} {
		began := time.Now()
		if took := (<-after(d)).Sub(began); took < d {
			t.Errorf("a timer of %v expired after %v", d, took)
		}
	}
}

func TestEchoAnswersOnlyRequests(t *testing.T) {
	s, port := mustListen(t)
	go func() { _ = s.echo(t.Context()) }()
	client, _ := mustListen(t)
	for seq, kind := range []string{reply, "other", request} {
		packet := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte(kind), uint64(seq)), 0)
		_, err := client.WriteToUDPAddrPort(packet, netip.AddrPortFrom(loopback, port))
		must(t, err)
	}
	packet, _, _, err := client.receive(reply, true)
	must(t, err)
	if seq := binary.BigEndian.Uint64(packet[seqAt:]); seq != 2 {
		t.Errorf("packet %d was answered", seq)
	}
}

func TestProbesOfARunDoNotGrowWithItsPods(t *testing.T) {
	for pods, want := range map[int]time.Duration{2: 10, 5: 100, 8: 160, MaxProbed: 160} {
		if got := time.Duration(pods*(pods-1)) * time.Second / roundInterval(pods-1, 0); got != want {
			t.Errorf("%d pods send %d probes a second, want %d", pods, got, want)
		}
	}
}

func TestProbeEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	if probe(ctx, Port, func() (round, error) { cancel(); return round{interval: time.Hour}, nil }, nil) == nil {
		t.Error("no error")
	}
}

func TestSamplesSurviveAsText(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	var want []Sample
	var text string
	for range 100 {
		s := Sample{netip.AddrFrom4([4]byte{10, 0, 0, byte(random.Int())}), time.UnixMicro(random.Int64N(1 << 55)), time.Duration(random.IntN(3e6)) * time.Microsecond}
		want, text = append(want, s), text+s.String()+"\n"
	}
	if got, err := ParseSamples([]byte(text + "10.0.0.1,17")); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v", got, err)
	}
	if _, err := ParseSamples([]byte(text + "10.0.0.1,17,-1\n")); err == nil || !strings.Contains(err.Error(), "line 101") {
		t.Errorf("got %v", err)
	}
}

func FuzzParseSamples(f *testing.F) {
	f.Add([]byte("10.0.0.1,1700000000000000,1500\nfd00::1,1,0\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		samples, _ := ParseSamples(text)
		if rtt, lost := Median(samples); rtt < 0 || lost > len(samples) {
			t.Errorf("median %v, %d lost", rtt, lost)
		}
	})
}

func TestOutputsAreRegularFilesOnly(t *testing.T) {
	var out bytes.Buffer
	must(t, writeOutputs(fstest.MapFS{"a/b.txt": {Data: []byte("b")}, "link": {Data: []byte("a/b.txt"), Mode: fs.ModeSymlink}}, &out))
	r := tar.NewReader(&out)
	h, err := r.Next()
	must(t, err)
	text, _ := io.ReadAll(r)
	last, err := r.Next()
	must(t, err)
	skipped, _ := io.ReadAll(r)
	if _, err := r.Next(); h.Name != "a/b.txt" || string(text) != "b" || !errors.Is(err, io.EOF) || last.Name != SkippedFile || !strings.Contains(string(skipped), "/outputs/link") {
		t.Errorf("got %s with %q, then %s with %q, then %v", h.Name, text, last.Name, skipped, err)
	}
}

// The barrier deletes from the list of the other pods.
func TestListOfOtherPodsIsACopy(t *testing.T) {
	for self := range 2 {
		all := []netip.Addr{loopback, loopback}
		if clear(without(all, self)); slices.Contains(all, netip.Addr{}) {
			t.Errorf("pod %d: got %v", self, all)
		}
	}
}

func FuzzParseSelector(f *testing.F) {
	for _, text := range []string{"up", `up{a="x",b="y"}`, "up 1", "rate(up[1m])", "# TYPE up gauge", "up{", "a 1\nb"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		s, err := ParseSelector(text)
		if err != nil {
			return
		}
		families, err := parseExposition(strings.NewReader(text + " 7\n"))
		if r, found := s.read(families, time.Time{}); err != nil || !found || r.value != 7 {
			t.Errorf("%q does not select its own series: %v", text, err)
		}
	})
}
