package meshtest

import (
	"runtime"
	"slices"
	"strings"
)

// awaitIdle returns when the other goroutines of the bubble have done all that they can do at this instant.
// The caller may hold a mutex, so it can neither sleep nor call synctest.Wait. In real time, awaitIdle returns at once.
func awaitIdle() {
	bubble := parseStacks(stacks(false))[0].bubble
	busy := func(g goroutine) bool {
		isCaller := strings.Contains(g.stack, "meshtest.awaitIdle(") // this goroutine, or another that waits here
		return g.bubble == bubble && !g.durable() && g.mayProgress() && !isCaller
	}
	for bubble != "" && slices.ContainsFunc(parseStacks(stacks(true)), busy) {
		runtime.Gosched()
	}
}
