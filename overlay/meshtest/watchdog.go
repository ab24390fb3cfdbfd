package meshtest

import (
	"fmt"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The virtual clock of a synctest bubble advances only while all its goroutines are durably blocked, for example on a
// channel of the bubble or in time.Sleep. A wait for a mutex does not count. So if the holder of a mutex waits for the
// emulated network while another goroutine waits for that mutex, the clock stops for ever, and the test would hang.
// The watchdog detects that in real time, and fails the test with the stacks of the waiting goroutines.

const (
	// checkPause is the real time between two checks of a bubble.
	checkPause = time.Second
	// frozenChecks is how many checks in a row must find the same goroutines blocked. A goroutine outside of the bubble may
	// hold a mutex for a moment.
	frozenChecks = 3
	// warnChecks is how many checks without progress of the clock cause a warning, whatever the goroutines do.
	warnChecks = 10
	// shownGoroutines and shownFrames bound a message.
	shownGoroutines = 4
	shownFrames     = 4
)

// runInBubble is synctest.Test, but fails the test if the clock of the bubble can never advance again.
// Nothing can wake a goroutine that waits for a mutex, so such a bubble is abandoned, and the other tests go on.
func runInBubble(t *testing.T, seed uint64, test func(*testing.T)) {
	t.Helper()
	var w watchdog
	returned := false
	done := make(chan struct{})
	go func() { // ends with the bubble
		defer close(done)
		defer func() {
			if value := recover(); value != nil { // goroutines remain; the panic would lose the log of the test
				t.Errorf("meshtest: %v; all goroutines must end with the test:\n%smeshtest: repeat this run with %s=%d",
					value, describe(w.goroutines()), seedVariable, seed)
			}
		}()
		synctest.Test(t, func(t *testing.T) {
			// The ID of the bubble is in the header of this goroutine's own stack trace.
			w.bubble.Store(new(parseStacks(stacks(false))[0].bubble))
			go w.beat(t.Context().Done()) // ends with the test
			test(t)
		})
		returned = true
	}()
	ticker := time.NewTicker(checkPause)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			if !returned { // synctest.Test has called FailNow
				t.FailNow()
			}
			return
		case <-ticker.C:
		}
		if waiting := w.check(t.Name()); len(waiting) > 0 {
			t.Fatalf("meshtest: virtual time has stopped, because a goroutine waits for a mutex "+
				"whose holder waits for the network or a timer:\n%s"+
				"Set Options.RealTime in meshtest.RunWith to run this test in real time.\nmeshtest: repeat this run with %s=%d",
				describe(waiting), seedVariable, seed)
		}
	}
}

// watchdog observes a bubble from outside, in real time. A goroutine in the bubble counts the virtual seconds. While that
// count stands still, check looks at the stacks of the bubble's goroutines.
type watchdog struct {
	bubble atomic.Pointer[string] // the ID of the bubble, as stack traces show it
	beats  atomic.Uint64          // the virtual seconds that have passed

	// Only check uses the rest.
	lastBeats uint64
	stalled   int      // checks since the last beat
	blocked   []string // the goroutines that stopped the clock at the last check
	frozen    int      // checks in a row that have found the same goroutines blocked
}

// beat runs in the bubble, and counts virtual seconds until done is closed.
func (w *watchdog) beat(done <-chan struct{}) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for {
		select {
		case <-done:
			return
		case <-ticker.C:
			w.beats.Add(1)
		}
	}
}

// check returns the goroutines that wait for a mutex, if the bubble is frozen. The bubble is frozen if the clock stands
// still, and frozenChecks checks in a row find the same goroutines blocked, of which none can go on by itself.
// Real I/O stops the clock too, but may end, so it causes only a warning.
func (w *watchdog) check(test string) (waiting []goroutine) {
	if beats := w.beats.Load(); beats != w.lastBeats {
		w.lastBeats = beats
		w.stalled = 0
		w.frozen = 0
		return nil
	}
	awake := slices.DeleteFunc(w.goroutines(), goroutine.durable) // the goroutines that keep the clock from advancing
	w.stalled++
	if w.stalled == warnChecks && len(awake) > 0 {
		fmt.Fprintf(os.Stderr, "meshtest: %s: less than a virtual second has passed in %v, because these goroutines run or wait outside of "+
			"the bubble:\n%sIf the test hangs, set Options.RealTime.\n", test, warnChecks*checkPause, describe(awake))
	}
	var blocked []string
	for _, g := range awake {
		blocked = append(blocked, g.id+g.state)
	}
	if !slices.Equal(blocked, w.blocked) || slices.ContainsFunc(awake, goroutine.mayProgress) {
		w.frozen = 0
	}
	w.blocked = blocked
	w.frozen++
	if w.frozen < frozenChecks {
		return nil
	}
	return slices.DeleteFunc(awake, func(g goroutine) bool { return !g.waitsForMutex() })
}

// goroutines returns the goroutines of the bubble.
func (w *watchdog) goroutines() []goroutine {
	bubble := w.bubble.Load()
	return slices.DeleteFunc(parseStacks(stacks(true)), func(g goroutine) bool { return bubble == nil || g.bubble != *bubble })
}

// goroutine is an entry of runtime.Stack.
type goroutine struct {
	id, state, bubble string
	stack             string
}

// durable reports whether the goroutine is durably blocked, so that it does not keep the virtual clock from advancing.
// The states are waitReasonStrings of runtime/runtime2.go, to which goroutineheader in runtime/traceback.go adds "(durable)".
func (g goroutine) durable() bool { return strings.Contains(g.state, "(durable)") }

func (g goroutine) waitsForMutex() bool { return strings.Contains(g.state, "Mutex.") }

// mayProgress reports whether a goroutine may still release a mutex: it runs, or waits for the kernel or the collector.
func (g goroutine) mayProgress() bool {
	waits := func(prefix string) bool { return strings.HasPrefix(g.state, prefix) }
	return !slices.ContainsFunc([]string{"sync.", "chan ", "select"}, waits)
}

// stacks returns the stack trace of the calling goroutine, or with all set, the traces of all goroutines.
func stacks(all bool) string {
	for size := 1 << 16; ; size *= 4 {
		b := make([]byte, size)
		if n := runtime.Stack(b, all); n < size {
			return string(b[:n])
		}
	}
}

var (
	// headerPattern matches "goroutine 7 [sync.Mutex.Lock, synctest bubble 1]", and captures the ID, the state and the bubble.
	headerPattern = regexp.MustCompile(`^goroutine (\d+) [^\[]*\[([^,\]]*)(?:.*synctest bubble (\d+))?`)
	// framePattern matches the two lines of a frame, and captures the function and its file and line.
	framePattern = regexp.MustCompile(`(?m)^(\S+)\(.*\)\n\t(.+:\d+)`)
)

func parseStacks(text string) (list []goroutine) {
	for entry := range strings.SplitSeq(text, "\n\n") {
		header := headerPattern.FindStringSubmatch(entry)
		if header == nil {
			continue
		}
		list = append(list, goroutine{id: header[1], state: header[2], bubble: header[3], stack: entry})
	}
	return list
}

// parseFrames returns the function and the position of each frame in a stack trace, except for the runtime and package sync.
func parseFrames(entry string) (frames []string) {
	for _, frame := range framePattern.FindAllStringSubmatch(entry, -1) {
		pkg, _, _ := strings.Cut(frame[1], ".")
		if pkg != "runtime" && pkg != "sync" && pkg != "internal/sync" {
			frames = append(frames, frame[1]+" at "+frame[2])
		}
	}
	return frames
}

// describe formats the top frames of the first few goroutines for a message.
func describe(list []goroutine) string {
	var text strings.Builder
	for _, g := range list[:min(len(list), shownGoroutines)] {
		fmt.Fprintf(&text, "goroutine %s [%s]:\n", g.id, g.state)
		frames := parseFrames(g.stack)
		for _, frame := range frames[:min(len(frames), shownFrames)] {
			fmt.Fprintf(&text, "\t%s\n", frame)
		}
	}
	return text.String()
}
