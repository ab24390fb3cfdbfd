//go:build linux

// Package podshaper delays and drops the packets that one pod receives from some others, and limits its upload rate.
//
// It holds received packets in NFQUEUE at the prerouting hook of the pod's own network namespace. Every packet for the pod passes
// there exactly once, with any CNI plug-in, from the same node or another, and through a Service. On the node, a held packet
// would still count against its sender's socket, and the first packets of a flow would race for their conntrack entry.
// Only the upload rate applies at the postrouting hook, where a full link holds the pod's sockets back as a network card does.
//
// A Shaper has three parts. An nftables table (table.go) sends the packets from and to the peers to NFQUEUE. An NFQUEUE
// socket (nfqueue.go) reads the headers of those packets, while the packets stay in the kernel. One goroutine, the loop
// (loop.go), computes when each packet is due, and then tells the kernel to accept the packet.
//
// Terms:
//   - A peer is another pod whose packets are shaped. A remote peer is in another emulated site.
//     Only the packets from and to remote peers and Services pass a Bottleneck.
//   - A backend is the pod that answers at the address of a Kubernetes Service.
//   - A GSO packet is a large packet that stands for several segments on a wire. It "stays whole" if the kernel queues it
//     without splitting it into those segments.
package podshaper

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"os"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/planet"
)

// Rules say which packets to shape.
type Rules struct {
	Peers    []Peer
	Services []netip.Addr // replies from these addresses are shaped if a peer has sent them
	// Upload limits the IP packets to all Peers and Services together, and Download those from all Peers.
	// Both are bits per second; 0: unlimited.
	Upload, Download int64
	Bottleneck       *Bottleneck     // between the pod and its remote Peers, or nil
	NAT              *natbox.Options // between the pod and all Peers and Services, or nil
}

// Peer is another pod, and the link from it.
type Peer struct {
	Addresses []netip.Addr
	Link      planet.Link
	Seed      uint64 // of the link's loss, jitter and reordering; 0: random
	Remote    bool   // the peer is in another site
}

// Counters count packets since Attach. A GSO packet that stays whole counts as one. With an upload rate, the packets
// that the pod sends count too.
type Counters struct {
	Delivered uint64
	Late      uint64 // the part of Delivered that was released later than the planetapi.Tolerance of its delay allows
	Dropped   uint64 // because the shaper was full, and not by a loss or a rate
}

// Shaper shapes the traffic of one pod. Its methods are for one goroutine.
type Shaper struct {
	namespaceFile string       // the bind mount of the pod's network namespace
	addresses     []netip.Addr // the pod's addresses, one of each family
	tables        []*table     // one for each address of the pod
	queue         *queue
	backends      *backends
	waiter        *waiter
	done          chan struct{} // closed when the loop has ended
	err           error         // the error that ended the loop; valid after done is closed

	translated *rawSocket // sends the packets that the NAT has translated; nil until the first rules with a NAT

	rules                    atomic.Pointer[ruleSet] // Set writes the rules, and the loop reads them
	delivered, late, dropped atomic.Uint64           // see Counters

	// Only the loop uses these.
	began                    time.Time               // the loop expresses each time as the duration since began
	flight                   *shaper.Shaper          // the packets in flight on the links from the peers
	upload, download         shaper.HostLink[flow]   // the pod's own access link
	siteUpload, siteDownload reservations            // the pod's packets in the queues of the Bottleneck
	uploadLag                lag                     // how late the loop has recently released sent packets
	held                     map[packetID]heldPacket // the packets that wait for their verdict
	heldBytes                int                     // the size of the held packets, which maxBytes limits
}

// ruleSet is Rules in the form that the loop reads.
type ruleSet struct {
	sources          map[netip.Addr]source
	upload, download int64 // bits per second; 0: unlimited
	bottleneck       Bottleneck
	nat              *nat // nil if the pod has no NAT
}

// source has the rules for one address. The address belongs to a peer, or to a Service if path is nil.
type source struct {
	link   planet.Link
	seed   uint64
	path   *paths // only the loop uses the paths; they keep their state when Set changes link
	remote bool
}

// paths is the state of the link from one peer. The RTT probes of an experiment have a separate path, without the link's
// rate. A probe therefore measures only the queues and overflows of the real network. The probes also draw none of the
// workload's random numbers.
type paths struct{ workload, probes shaper.Path }

// attach opens the queue and the tables in the network namespace that is mounted at file, and starts the loop.
func attach(file string, addresses []netip.Addr) (_ *Shaper, err error) {
	s := &Shaper{namespaceFile: file, addresses: addresses, done: make(chan struct{}), began: time.Now(), flight: shaper.New(rand.Uint64())}
	s.held = make(map[packetID]heldPacket)
	s.upload.FlowQueue = shaper.SendQueue
	s.download.FlowQueue = shaper.ReceiveQueue
	s.rules.Store(new(ruleSet))
	// The backends are in the conntrack table of the node, so this socket is opened outside the pod's namespace.
	if s.backends, err = openBackends(); err != nil {
		return nil, err
	}
	err = inNamespace(file, func() (err error) {
		if s.queue, err = openQueue(); err != nil {
			return err
		}
		for _, address := range addresses {
			t, err := openTable(familyOf(address))
			if err != nil {
				return errors.Join(err, s.eachTable((*table).close), s.queue.close())
			}
			s.tables = append(s.tables, t)
		}
		if s.waiter, err = newWaiter(s.queue.fd); err != nil {
			return errors.Join(err, s.eachTable((*table).close), s.queue.close())
		}
		return nil
	})
	if err != nil {
		return nil, errors.Join(err, s.backends.close())
	}
	go func() {
		defer close(s.done)
		s.err = s.loop()
	}()
	return s, nil
}

// Err returns the error that has stopped the Shaper, or nil.
func (s *Shaper) Err() error {
	select {
	case <-s.done:
		return s.err
	default:
		return nil
	}
}

// Set replaces the rules. Packets that are already held keep their due time. After an error, close the Shaper.
//
// Set translates the rules twice: into a ruleSet, which tells the loop how to treat a packet, and into the address sets
// of the nftables tables, which tell the kernel which packets to queue.
func (s *Shaper) Set(rules Rules) error {
	if err := s.Err(); err != nil {
		return err
	}
	if _, err := os.Stat(s.namespaceFile); err != nil { // our sockets keep a deleted namespace alive
		return ErrNoNamespace
	}
	next := &ruleSet{upload: rules.Upload, download: rules.Download}
	if rules.Bottleneck != nil {
		next.bottleneck = *rules.Bottleneck
	}
	oldSources := s.rules.Load().sources
	sources := make(map[netip.Addr]source)
	all := make(map[netip.Addr]bool)   // the addresses of all peers and Services
	whole := make(map[netip.Addr]bool) // true for an address whose GSO packets need no segmentation
	allWhole := true
	downloadUnlimited := rules.Download == 0 && next.bottleneck.download == nil
	for _, peer := range rules.Peers {
		// A GSO packet may stay whole only if the result is the same as for its segments.
		// That holds for a plain delay and for the loss of all packets, but not for a rate or a random loss.
		onlyDelays := peer.Link == planet.Link{Delay: peer.Link.Delay}
		losesAll := peer.Link.Loss == 1
		staysWhole := downloadUnlimited && (onlyDelays || losesAll)
		allWhole = allWhole && staysWhole
		var path *paths // all addresses of the peer share the state of the link
		for _, address := range peer.Addresses {
			if path == nil {
				path = oldSources[address].pathFor(peer.Seed)
			}
			sources[address] = source{link: peer.Link, seed: peer.Seed, path: path, remote: peer.Remote}
			all[address] = true
			whole[address] = staysWhole
		}
	}
	for _, address := range rules.Services {
		if !all[address] {
			sources[address] = source{remote: true} // a Service has no path, because the link of its backend applies
			all[address] = true
			whole[address] = allWhole // any peer may be the backend
		}
	}
	sets := addressSets{peerSet: all, wholeSet: whole}
	if rules.Upload > 0 || next.bottleneck.upload != nil {
		sets[uploadSet] = all
	}
	if rules.NAT != nil {
		translator, err := s.natFor(*rules.NAT)
		if err != nil {
			return err
		}
		next.nat = translator
		sets[natSet] = all
	}
	next.sources = sources
	s.rules.Store(next)
	return s.eachTable(func(t *table) error { return t.set(sets) })
}

// pathFor returns the paths of the source. It returns new paths if the source has none, or if the seed has changed.
func (from source) pathFor(seed uint64) *paths {
	switch {
	case from.path != nil && from.seed == seed:
		return from.path
	case seed == 0:
		return new(paths)
	}
	return &paths{workload: shaper.Path{Rand: rand.New(rand.NewPCG(seed, 0))}}
}

func (s *Shaper) eachTable(f func(*table) error) (err error) {
	for _, t := range s.tables {
		err = errors.Join(err, f(t))
	}
	return err
}

// Counters returns the counters.
func (s *Shaper) Counters() Counters {
	return Counters{Delivered: s.delivered.Load(), Late: s.late.Load(), Dropped: s.dropped.Load() + s.queue.dropped()}
}

// Close delivers the packets that are held, and removes everything from the pod's namespace.
func (s *Shaper) Close() error {
	stopped := s.waiter.stop()
	<-s.done
	return errors.Join(stopped, s.queue.close(), s.eachTable((*table).close), s.backends.close(), s.waiter.close(), s.translated.close())
}
