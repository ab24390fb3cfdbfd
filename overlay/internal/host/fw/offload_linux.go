package fw

import (
	"errors"
	"slices"

	"github.com/google/nftables"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// A flowtable forwards the packets of established connections in the ingress hook, past all of our chains
// (Documentation/networking/nf_flowtable.rst). Another program's forward chain adds a connection to the flowtable, even if
// our postrouting chains then drop the packet. So on a host with a flowtable, we drop such packets before that chain.
// hostnet.Conntrack.StopDenied ends the connections that are offloaded already.

// HasFlowtable reports whether another program had a flowtable at the last Apply or Repair.
func (f *Firewall) HasFlowtable() bool {
	f.lock()
	defer f.unlock()
	return f.foreignNAT.hasFlowtable
}

// anyFlowtable reports whether any table has a flowtable, or may have one because the kernel does not answer.
func (k kernel) anyFlowtable() bool {
	replies, err := k.request(unix.NFT_MSG_GETFLOWTABLE, netlink.Dump, nftables.TableFamilyUnspecified)
	return len(replies) > 0 || err != nil && !errors.Is(err, errors.ErrUnsupported)
}

// offloadChains returns the chain that keeps denied connections out of the flowtables. It drops the packets of the
// conntrack entries that StopDenied has marked.
func offloadChains(link string, d Desired, priority nftables.ChainPriority) []chainRules {
	if !d.hasFlowtable || !d.Policy.Denies() {
		return nil
	}
	tunnels := d.tunnels(link)
	return []chainRules{{baseChain("before-flowtable", nftables.ChainHookForward, priority), slices.Concat(
		onEach(tunnels, matchInput, goTo(parentDeniedChain)),
		onEach(tunnels, matchOutput, goTo(parentDeniedChain)),
	)}}
}
