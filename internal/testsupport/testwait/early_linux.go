package testwait

import (
	"os"
	"syscall"
	"time"
)

// inFlakes is set by make flakes.
var inFlakes = os.Getenv("PLANETMESH_FLAKES") != ""

// passesEarly checks a condition in quick succession, and reports whether it held. Outside make flakes, it checks nothing.
//
// The quick checks expose races in tests. A test that waits for one effect and then asserts a later effect fails only if
// a check falls between the two effects, and the usual pauses mostly hide that race.
func passesEarly(check func() error) bool {
	const checks, pause = 100, 10 * time.Microsecond
	for i := 0; inFlakes && i < checks; i++ {
		if check() == nil {
			return true
		}
		// Go's timers would wait for a millisecond.
		_ = syscall.Nanosleep(new(syscall.NsecToTimespec(pause.Nanoseconds())), nil) // a signal only shortens the pause
	}
	return false
}
