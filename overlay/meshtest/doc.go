// Package meshtest runs distributed programs on the sites of a planet file, in virtual time, and crashes them. Each member
// has a [meshnet.Gateway] with the latency, loss and rate of the file. The test needs no privileges and opens no socket
// of the host.
//
//	meshtest.RunSeeds(t, meshtest.Options{Planet: cities}, 20, func(t *testing.T, p *meshtest.Planet) {
//		for _, site := range p.Sites() {
//			p.Go(site, func(ctx context.Context, m *meshtest.Member) error {
//				return serve(ctx, m.Gateway, m.Disk) // your program
//			})
//		}
//		p.InjectFaults(5*time.Minute, nil)
//		checkConsistency(t)
//	})
//
// A planet file lists sites, the links between them, and a timeline of changes to those links. A member is one gateway
// of the mesh, with its disk and its programs. A site of the file is the place of its members. Their site in the mesh has the
// same name, unless [Options].Tickets gives them the ticket of your program, so that the replicas of one site can be in
// several places. A run of a member lasts from a start to the next crash or stop.
//
// A crash cancels the context of the program, ends its sockets and loses what it has not flushed to its [Disk].
// The next start calls the program again. examples/simulated-test is a replicated store with such a test.
//
// # Virtual and real time
//
// The test runs in a bubble of package testing/synctest, and the rules of that package apply: time passes only while all
// goroutines wait, and all goroutines must end with the test. A goroutine that waits for a mutex stops the clock.
// So a library that holds a mutex while it waits for the network cannot run in virtual time. x/crypto/ssh, yamux and the
// HTTP/2 of net/http do that under load. Such a test fails within seconds, names the mutex, and passes with [Options].RealTime.
//
// # Repeating a run
//
// Every run prints its seed, and MESHTEST_SEED=N repeats the run. With one seed, the faults are the same, and a program
// that sends the same packets at the same times gets the same loss, jitter, order of deliveries and replicas.
// For that, the mesh's own probes are not lost at random, WireGuard handshakes take no time, and a member that has restarted
// has no preshared keys. These things still vary:
//
//   - Go chooses the order of the goroutines that are ready at one instant, among the ready cases of a select, and the
//     order of a map. A member sends the packets of one instant in the order in which their flows began, so only flows
//     that a program opens on one link at one instant may swap their loss and jitter.
//   - A library can depend on that order too. With many requests at once, net/http may send a request on another connection.
//   - Keys, IPv6 addresses and ephemeral ports are random.
//   - In real time, only the faults repeat.
//
// docs/testbed/planet.md describes the file. Package overlaytest has NATs, clock skew and large meshes.
package meshtest
