package meshtest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/planet"
)

func twoSites() Options {
	link := planet.Change{Pair: planet.Pair{From: "a", To: "b"}, Link: planet.Link{Delay: 20 * time.Millisecond}}
	return Options{Planet: &planet.Planet{Sites: []planet.Site{{Name: "a"}, {Name: "b"}}, Changes: []planet.Change{link}}}
}

func serveHTTP(ctx context.Context, m *Member, handler http.HandlerFunc) error {
	listener, err := m.Gateway.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	return http.Serve(listener, handler)
}

// serveNames answers each request with the name of its member.
func serveNames(ctx context.Context, m *Member) error {
	return serveHTTP(ctx, m, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, m.Name) })
}

func get(client *http.Client, host string) (string, error) {
	response, err := client.Get("http://" + host + "/")
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	return string(text), err
}

func TestCrashEndsAProgramAtThatInstantAndAStopDoesNot(t *testing.T) {
	RunWith(t, twoSites(), func(t *testing.T, p *Planet) {
		var runs []string
		p.Go("a", func(ctx context.Context, m *Member) error {
			found, _ := m.Disk.ReadFile("log")
			err := errors.Join(m.Disk.Append("log", []byte("F")), m.Disk.Sync(), m.Disk.Append("log", []byte("u")))
			<-ctx.Done()
			_, listen := m.Gateway.Listen("tcp", ":80")
			late := m.Disk.Append("log", []byte("l"))
			runs = append(runs, fmt.Sprintf("%s, %v, %v, %v", found, context.Cause(ctx), errors.Is(listen, net.ErrClosed), late))
			return err
		})
		synctest.Wait()
		g, began := p.Gateway("a"), time.Now()
		p.Crash("a")
		if err := g.Wait(); !errors.Is(err, ErrCrashed) {
			t.Errorf("Wait returned %v, want %v", err, ErrCrashed)
		}
		if synctest.Wait(); len(runs) != 1 || time.Since(began) > 0 {
			t.Errorf("%v after the crash, %d runs have ended", time.Since(began), len(runs))
		}
		for range 2 {
			p.Start("a")
			synctest.Wait()
			if err := p.Stop("a"); err != nil {
				t.Error(err)
			}
		}
		want := []string{
			fmt.Sprintf(", %v, true, %v", ErrCrashed, ErrCrashed),
			fmt.Sprintf("F, %v, false, <nil>", ErrStopped),
			fmt.Sprintf("FFul, %v, false, <nil>", ErrStopped),
		}
		if !slices.Equal(runs, want) {
			t.Errorf("got the runs %q, want %q", runs, want)
		}
	})
}

func TestDiskLosesEveryKindOfChangeThatIsNotFlushed(t *testing.T) {
	d := newDisk(map[string][]byte{"replaced": []byte("old"), "removed": []byte("old"), "longer": []byte("old")})
	err := errors.Join(d.WriteFile("replaced", nil), d.Remove("removed"), d.Append("longer", []byte("er")), d.WriteFile("new", nil))
	_, removed := d.ReadFile("removed")
	if err != nil || !errors.Is(removed, fs.ErrNotExist) || string(must(d.ReadFile("longer"))) != "older" {
		t.Fatalf("the changes are not visible: %v, %v", err, removed)
	}
	d.crash(func() {})
	if err := d.Sync(); !errors.Is(err, ErrCrashed) {
		t.Errorf("Sync after the crash: %v", err)
	}
	if got := fmt.Sprintf("%s", d.next().files); got != "map[longer:old removed:old replaced:old]" {
		t.Errorf("the next run has %s", got)
	}
}

// A counter answers each request, and flushes in the order that the row names.
func TestFaultsFindAWriteThatIsAcknowledgedBeforeItsFlush(t *testing.T) {
	testwait.Slow(t)
	for order, loses := range map[string]bool{"flush, answer": false, "answer, flush": true, "answer": true} {
		var lost atomic.Bool
		RunSeeds(t, twoSites(), 1, func(_ *testing.T, p *Planet) {
			var acknowledged atomic.Int64 // the highest count that the client has received
			p.Go("a", func(ctx context.Context, m *Member) error {
				log, _ := m.Disk.ReadFile("log")
				var count atomic.Int64
				count.Store(int64(len(log)))
				if count.Load() < acknowledged.Load() {
					lost.Store(true)
				}
				return serveHTTP(ctx, m, func(w http.ResponseWriter, _ *http.Request) {
					_ = m.Disk.Append("log", []byte{1}) // the sockets fail too
					answer := fmt.Sprint(count.Add(1))
					for step := range strings.SplitSeq(order, ", ") {
						if step == "flush" {
							_ = m.Disk.Sync()
						} else {
							w.Header().Set("Content-Length", fmt.Sprint(len(answer)))
							fmt.Fprint(w, answer)
							w.(http.Flusher).Flush()
						}
					}
				})
			})
			client := p.Gateway("b").HTTPClient()
			client.Timeout = time.Second
			ctx, stop := context.WithCancel(context.Background())
			go func() {
				for sleep.For(ctx, 300*time.Millisecond) == nil {
					if answer, err := get(client, "a"); err == nil {
						acknowledged.Store(must(strconv.ParseInt(answer, 10, 64)))
					}
				}
			}()
			p.InjectFaults(2*time.Minute, nil)
			stop()
		})
		if lost.Load() != loses {
			t.Errorf("%s: a write was lost: %v, want %v", order, lost.Load(), loses)
		}
	}
}

func TestFaultsOverlapAndEnd(t *testing.T) {
	o := Options{Planet: star(planet.Link{Delay: 20 * time.Millisecond}), Members: map[string]int{"b": 2}, Seed: 1}
	RunWith(t, o, func(t *testing.T, p *Planet) {
		f := &failed{TB: t}
		p.t = f
		p.Go("b", serveNames)
		p.InjectFaults(3*time.Minute, nil)
		open, most := 0, 0
		for line := range strings.Lines(f.log) {
			switch event := strings.Fields(line)[2]; event {
			case "heal", "start":
				open--
			default:
				open++
			}
			most = max(most, open)
			if !strings.Contains(line, "[b-") && !strings.Contains(line, "partition") && !strings.Contains(line, "heal") {
				t.Errorf("a member without a program was hit: %s", line)
			}
		}
		if open != 0 || most < 3 {
			t.Errorf("%d faults have not ended, and at most %d have overlapped:\n%s", open, most, f.log)
		}
		time.Sleep(time.Second)
		reached := make(map[string]bool)
		client := &http.Client{Transport: &http.Transport{DialContext: p.Gateway("a").DialContext, DisableKeepAlives: true}}
		for range 20 {
			reached[must(get(client, "b"))] = true
		}
		if !reached["b-1"] || !reached["b-2"] {
			t.Errorf("the name of the site leads to %v", reached)
		}
	})
}

func TestNameOfASiteMeansItsMembersThatCanChange(t *testing.T) {
	o := twoSites()
	o.Members = map[string]int{"b": 2}
	RunWith(t, o, func(t *testing.T, p *Planet) {
		var runs atomic.Int64
		p.Go("b", func(context.Context, *Member) error { runs.Add(1); return nil })
		p.Crash("b-1")
		p.Crash("b")
		p.Start("b-2")
		if p.Start("b") != p.Gateway("b-1") {
			t.Error("Start has returned the gateway of a member that was running")
		}
		if err := p.Stop("b"); err != nil {
			t.Error(err)
		}
		p.Start("b")
		if synctest.Wait(); runs.Load() != 6 {
			t.Errorf("the two members had %d runs, want 6", runs.Load())
		}
	})
}

// errorLog keeps the errors of a test.
type errorLog struct {
	testing.TB
	text string
}

func (e *errorLog) Errorf(format string, args ...any) { e.text += fmt.Sprintf(format, args...) }

func TestErrorDuringAStopFailsTheTest(t *testing.T) {
	RunWith(t, twoSites(), func(t *testing.T, p *Planet) {
		reported := &errorLog{TB: t}
		p.t = reported
		p.Go("a", func(ctx context.Context, _ *Member) error { <-ctx.Done(); return ctx.Err() })
		p.Go("b", func(ctx context.Context, _ *Member) error { <-ctx.Done(); return errors.New("no flush") })
		if err := errors.Join(p.Stop("a"), p.Stop("b")); err != nil {
			t.Error(err)
		}
		if want := "meshtest: the program of b has failed: no flush"; reported.text != want {
			t.Errorf("got %q, want %q", reported.text, want)
		}
	})
}

func TestLoggerNamesTheMember(t *testing.T) {
	var log strings.Builder
	o := twoSites()
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	RunWith(t, o, func(*testing.T, *Planet) {})
	if !strings.Contains(log.String(), "gateway=b") {
		t.Errorf("the log is %q", log.String())
	}
}
