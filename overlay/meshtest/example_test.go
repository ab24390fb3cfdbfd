package meshtest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshtest"
	"github.com/planetmesh/planetmesh/planet"
)

// A crash loses the write that the program has not flushed, and the next start calls the program again.
// examples/simulated-test has a replicated store under random faults.
func Example() {
	t := new(testing.T) // a test passes its own
	options := meshtest.Options{Planet: &planet.Planet{Sites: []planet.Site{{Name: "zurich"}}}}
	meshtest.RunWith(t, options, func(_ *testing.T, p *meshtest.Planet) {
		p.Go("zurich", func(ctx context.Context, m *meshtest.Member) error {
			log, _ := m.Disk.ReadFile("log")
			fmt.Printf("%s starts with %q\n", m.Name, log)
			_ = m.Disk.Append("log", []byte("flushed;"))
			_ = m.Disk.Sync()
			_ = m.Disk.Append("log", []byte("buffered;"))
			<-ctx.Done()
			fmt.Println(context.Cause(ctx))
			return nil
		})
		time.Sleep(time.Minute) // virtual time
		p.Crash("zurich")
		p.Start("zurich")
	})
	// Output:
	// zurich starts with ""
	// meshtest: the member has crashed
	// zurich starts with "flushed;"
	// meshtest: the member is stopped
}
