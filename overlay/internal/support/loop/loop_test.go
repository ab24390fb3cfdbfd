package loop

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestCoarsePausesEndAtFullSeconds(t *testing.T) {
	const ms = time.Millisecond
	for _, row := range []struct{ now, d, want time.Duration }{
		{0, time.Second, time.Second}, {3 * ms, time.Second, 997 * ms}, {700 * ms, 2 * time.Second, 2300 * ms},
		{0, 0, time.Second}, {100 * ms, 200 * ms, 900 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(row.now) // virtual, from a full second
			if got := Coarse(row.d); got != row.want {
				t.Errorf("%+v: got %v", row, got)
			}
		})
	}
}
