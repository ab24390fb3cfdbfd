package history

import "math/rand/v2"

// Mishap is an event of a mesh's first year that concerns a machine, and not its uplink.
type Mishap struct {
	Kind MishapKind
	Site int
	// For is the number of days of a Pause, and else the number of seconds until the repair.
	For int `json:",omitempty"`
}

// MishapKind is a kind of mishap.
type MishapKind string

// The kinds of mishaps.
const (
	LostAndReplaced MishapKind = "lost-and-replaced" // the machine dies with its disk, and a new one joins with a ticket
	LostAndRestored MishapKind = "lost-and-restored" // the new machine gets a backup from before the first mishap
	FullDisk        MishapKind = "full-disk"         // the disk stays full until the last mishap is over
	Clone           MishapKind = "clone"             // a copy of the machine runs at another address
	Pause           MishapKind = "pause"             // all gateways are off
)

// OverdueAfter is the number of days without a renewal after which a gateway is not healthy.
const OverdueAfter = 30

// withFirstYear adds resolvers behind the tunnel, and in every second history a few mishaps: at most one of each kind,
// except that two disks may be full. It has its own random numbers, so a seed keeps the faults that Draw gives it.
func withFirstYear(h History) History {
	d := drawer{Rand: rand.New(rand.NewPCG(h.Seed, 1))}
	for i := 1; i < len(h.Sites); i++ {
		h.Sites[i].ResolverBehindTunnel = d.oneIn(4)
	}
	if d.oneIn(2) {
		return h
	}
	site := func() int { return pick(d, 0, d.IntN(len(h.Sites))) }
	for _, m := range []Mishap{
		{pick(d, LostAndReplaced, LostAndReplaced, LostAndRestored), site(), pick(d, 10, 20, 100)},
		{Clone, d.IntN(len(h.Sites)), pick(d, 20, 45)},
		{FullDisk, site(), 0},
		{FullDisk, d.IntN(len(h.Sites)), 0},
		{Pause, 0, pick(d, 3, 20, 45, 200, 365)},
	} {
		if d.oneIn(2) {
			h.Mishaps = append(h.Mishaps, m)
		}
	}
	return h
}
