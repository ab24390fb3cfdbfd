package play

import "time"

// skipTime is runtime.SkipTime of package steady in the simulator's build, which replaces this file. Any other
// build has to wait.
func skipTime(d int64, _ func(left int64) int64) { time.Sleep(time.Duration(d)) }
