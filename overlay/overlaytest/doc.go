// Package overlaytest runs many gateways in one process over an in-memory packet network: without
// sockets, and in virtual time inside a testing/synctest bubble.
//
// # One gateway
//
// A Mesh joins the network through its configuration:
//
//	network := overlaytest.NewNetwork(overlaytest.Options{Link: overlaytest.Link{Delay: 20 * time.Millisecond}})
//	host := network.Host(netip.MustParseAddr("198.51.100.1"))
//	mesh, err := overlay.Open(ctx, overlay.Config{
//		Store:        store,
//		Device:       overlay.DeviceNone,
//		ListenPacket: host.ListenPacket,
//		LocalAddrs:   host.Addrs,
//	})
//
// # A simulated mesh
//
// [World] creates a mesh of any number of gateways, starts, stops, crashes and restarts them,
// partitions the network, skews their clocks, and checks the mesh's invariants throughout:
//
//	synctest.Test(t, func(t *testing.T) {
//		w := overlaytest.NewWorld(t, overlaytest.WorldOptions{Gateways: 30})
//		defer w.Close()
//		w.StartAll()
//		w.MustConverge(time.Minute)
//		w.Partition([]int{0, 1, 2})
//		time.Sleep(10 * time.Minute) // virtual
//		w.Heal()
//		w.MustConverge(time.Minute)
//	})
//
// # NATs
//
// Hosts may be behind NATs of every kind that RFC 4787 distinguishes, also nested as with CGNAT
// ([NATOptions], [Network.NAT], [NAT.NAT]). In a world, [WorldOptions].Behind sets them for each
// gateway.
//
// # Stability
//
// The names above are promised, as those of package overlay are. So are [Underlay], [Network.Partition], [Network.Heal],
// [World.Gateway] with [Gateway.Mesh], [Gateway.SetClock] for clock skew, and [World.Lie] for malicious members, each with its
// options. The other names serve this project's tests and simulator, and can change in any release.
//
// # Terms
//
//   - The view of a gateway is the records that it holds, and the routes that it derives from them.
//   - A gateway lies while [World.Lie] makes it attack the other gateways.
//   - A large world has more than 64 gateways, and simplifies the simulation to save CPU time.
//
// # Reproducibility
//
// All choices of the network and of the world come from their seeds. What the Go runtime chooses by
// itself (which case of a select, the order of a map, which goroutine runs next) does not; for runs
// that repeat to the last packet see `make sim`.
package overlaytest
