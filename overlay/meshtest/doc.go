// Package meshtest runs a test on the sites of a planet file, in virtual time. Each site has a [meshnet.Gateway], whose
// connections have the latency, loss and rate of the file. The test needs no privileges and opens no socket of the host.
//
//	meshtest.Run(t, "cities.json", func(t *testing.T, p *meshtest.Planet) {
//		listener, err := p.Gateway("tokyo").Listen("tcp", ":80")
//		conn, err := p.Gateway("sydney").DialContext(t.Context(), "tcp", "tokyo:80")
//		p.Partition([]string{"tokyo"})
//		time.Sleep(time.Minute) // virtual time
//		p.Heal()
//	})
//
// The function runs in a bubble of package testing/synctest, and the rules of that package apply: time passes only
// while all goroutines wait, a goroutine that waits for a mutex or for real I/O stops the clock, and all goroutines
// must end with the test.
//
// # Repeating a run
//
// A test that fails prints its seed, and MESHTEST_SEED=N repeats the run. [RunSeeds] tries many seeds:
//
//	meshtest.RunSeeds(t, meshtest.Options{Planet: cities}, 50, func(t *testing.T, p *meshtest.Planet) {
//		start := func(site string) { startServer(t, p.Gateway(site)) }
//		for _, site := range p.Sites() {
//			start(site)
//		}
//		p.InjectFaults(5*time.Minute, start)
//		checkConsistency(t)
//	})
//
// With one seed, a program that sends the same packets at the same times gets the same loss, jitter and order of
// deliveries. For that, the mesh's own probes are not lost at random, and WireGuard handshakes take no time. These
// things still vary between runs:
//
//   - Go chooses the order of the goroutines that are ready at one instant, among the ready cases of a select, and the
//     order of a map. Packets that several sockets send on one link at one instant may therefore swap their fates.
//   - Keys, IPv6 addresses and ephemeral ports are random.
//   - The timers of the mesh are random. They decide when a dial notices an outage in the timeline of the file, and can
//     shift the first packets after a start or after a partition of more than ten seconds.
//
// docs/wan-emulation.md describes the file. Package overlaytest has NATs, clock skew and large meshes.
package meshtest
