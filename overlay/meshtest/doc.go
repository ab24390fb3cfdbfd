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
// docs/wan-emulation.md describes the file. Package overlaytest has NATs, clock skew and large meshes.
package meshtest
