package attach

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// fileAdmissions is the file in the store that has a JSON object with the admission of each attachment, by name.
const fileAdmissions = "attached"

// admissionsInterval is how often end dates are compared with the clock. A timer would miss a step of the clock.
const admissionsInterval = time.Second

var errRevoked = errors.New("its key was revoked before this gateway was restored from a backup")

// accessEnded is the start of the error text for a peer whose end date has passed.
const accessEnded = "its access ended at "

// Refused reports whether the peer is down because Admissions refuse it.
func (s Status) Refused() bool {
	return s.LastError == errRevoked.Error() || strings.HasPrefix(s.LastError, accessEnded)
}

// Trust is the part of core.Trust that Admissions need.
type Trust interface {
	Audit(kind core.EventKind, name, text string)
	SetPeerKeyRevoked(key [32]byte, revoked bool)
	PeerKeyRevoked(key [32]byte) bool
}

// admission records the access of one attachment. The type must stay comparable.
type admission struct {
	Terms   string `json:"terms"`             // the description of the access, as in the audit log
	Key     string `json:"key,omitempty"`     // the public key of a WireGuard peer
	Refusal string `json:"refusal,omitempty"` // why a WireGuard peer has no access; empty if it has access
}

// Admissions decide which WireGuard peers have access now. A configured peer has access unless its end date has passed
// or its key is revoked.
//
// A key is revoked when it leaves the configuration, and the other gateways keep that decision. So a removed peer stays
// refused even if this gateway is restored from a backup whose configuration still has that peer. An operator lifts the
// revocation by adding the key again. To tell an added key from a restored key, Admissions store the attachments of the
// last Update. They also use that list to audit each change of an attachment, even across a restart.
//
// Admissions are safe for concurrent use, with one Update at a time.
type Admissions struct {
	store core.Store
	trust Trust
	now   func() time.Time
	poll  *time.Ticker // runs while there are WireGuard peers

	mu    sync.Mutex           // guards all below
	known map[string]admission // by name; nil before the first Update in a state directory; Update replaces the whole map
	peers []conf.WireGuard     // the peers of the last Update, with their keys
	err   error                // the error of the last attempt to store known
}

// LoadAdmissions reads the admissions of the last run. The result is usable even with an error. The first Update then
// treats all attachments as new.
func LoadAdmissions(store core.Store, trust Trust, now func() time.Time) (*Admissions, error) {
	a := &Admissions{store: store, trust: trust, now: now, poll: time.NewTicker(admissionsInterval)}
	data, err := store.Load(fileAdmissions)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err == nil && json.Unmarshal(data, &a.known) != nil {
		a.known = nil
		err = fmt.Errorf("%s: %w", fileAdmissions, core.ErrStateCorrupt)
	}
	return a, err
}

// Refusal is Config.Refusal. It refuses a peer whose end date has passed or whose key is revoked. A revoked key that the
// operator has just added to the configuration again is not refused.
func (a *Admissions) Refusal(w conf.WireGuard) error {
	if !w.Until.IsZero() && !a.now().Before(w.Until) {
		return errors.New(accessEnded + w.Until.Format(time.RFC3339))
	}
	known, _, _ := a.snapshot()
	justAdded := lacksKey(known, w.PublicKey.String()) // the next Update lifts the revocation of such a key
	if a.trust.PeerKeyRevoked(w.PublicKey) && !justAdded {
		return errRevoked
	}
	return nil
}

// lacksKey reports whether none of the admissions has the key. It returns false for a nil map, which means that the
// admissions are unknown.
func lacksKey(admissions map[string]admission, key string) bool {
	for _, a := range admissions {
		if a.Key == key {
			return false
		}
	}
	return admissions != nil
}

// snapshot returns the fields known, peers and err.
func (a *Admissions) snapshot() (map[string]admission, []conf.WireGuard, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.known, a.peers, a.err
}

func (a *Admissions) refusalText(w conf.WireGuard) string {
	if err := a.Refusal(w); err != nil {
		return err.Error()
	}
	return ""
}

// Due returns a channel that ticks whenever the caller should call Stale.
func (a *Admissions) Due() <-chan time.Time { return a.poll.C }

// Stale reports whether the Refusal of a peer has changed since the last Update. The caller must then call Set.Apply and
// Update again.
func (a *Admissions) Stale() bool {
	known, peers, _ := a.snapshot()
	return slices.ContainsFunc(peers, func(w conf.WireGuard) bool { return a.refusalText(w) != known[w.Name].Refusal })
}

// Update records the attachments of the configuration that is in effect. It revokes the keys that have left the
// configuration, lifts the revocation of keys that were added, audits each change, and stores the result. It reports
// whether it has revoked a key.
func (a *Admissions) Update(c *conf.Config) (revoked bool) {
	known, _, saveErr := a.snapshot()
	next := make(map[string]admission)
	for _, o := range c.OpenVPN {
		next[o.Name] = admission{Terms: termsOf(&o)}
	}
	var peers []conf.WireGuard
	for _, w := range c.WireGuard {
		complete, err := withKeys(a.store, []conf.WireGuard{w})
		if err != nil { // the peer keeps its previous admission, and its status shows the error
			next[w.Name] = known[w.Name]
			continue
		}
		w = complete[0]
		peers = append(peers, w)
		terms := fmt.Sprintf("WireGuard peer with key %v and %v", w.PublicKey, w.Prefixes)
		if !w.Until.IsZero() {
			terms += " until " + w.Until.Format(time.RFC3339)
		}
		next[w.Name] = admission{Terms: terms, Key: w.PublicKey.String(), Refusal: a.refusalText(w)}
	}
	revoked = a.setRevoked(known, next, true) // the keys that have left
	a.setRevoked(next, known, false)          // the keys that were added
	a.audit(known, next)
	if saveErr != nil || !maps.Equal(known, next) {
		data, _ := json.Marshal(next) // cannot fail, because the map has only strings
		saveErr = a.store.Save(fileAdmissions, data)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.known = next
	// The ticker runs only while there are peers.
	if len(peers) == 0 {
		a.poll.Stop()
	} else if len(a.peers) == 0 {
		a.poll.Reset(admissionsInterval)
	}
	a.peers = peers
	a.err = saveErr
	return revoked
}

// termsOf describes an OpenVPN entry. The terms are stored, so the text for an unchanged entry must stay the same.
func termsOf(o *conf.OpenVPN) string {
	switch {
	case o.End != nil:
		return fmt.Sprintf("OpenVPN tunnel of %s, which announces %v", o.End.Source.File, o.Prefixes)
	case !o.InPlace():
		return fmt.Sprintf("OpenVPN peer with %v", o.Prefixes)
	case len(o.Prefixes) == 0:
		return fmt.Sprintf("OpenVPN server of %s, which announces nothing", o.Server.Source.File)
	}
	return fmt.Sprintf("OpenVPN server of %s, which announces %v", o.Server.Source.File, o.Prefixes)
}

// setRevoked sets the revocation of each key that is in some but not in others: it revokes the key if revoked is true,
// and else lifts the revocation. It reports whether there was such a key. OpenVPN entries have no key, and are skipped.
func (a *Admissions) setRevoked(some, others map[string]admission, revoked bool) (found bool) {
	for _, entry := range some {
		if key, err := wireguard.ParsePublicKey(entry.Key); err == nil && lacksKey(others, entry.Key) {
			a.trust.SetPeerKeyRevoked(key, revoked)
			found = true
		}
	}
	return found
}

// audit writes an event for each difference between the previous and the next admissions.
func (a *Admissions) audit(known, next map[string]admission) {
	for _, name := range slices.Sorted(maps.Keys(known)) {
		if _, stays := next[name]; !stays {
			a.trust.Audit(core.EventAttached, name, "removed: "+known[name].Terms)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(next)) {
		switch entry := next[name]; {
		case entry == known[name]: // unchanged
		case entry.Refusal != "":
			a.trust.Audit(core.EventAttached, name, "refused, because "+entry.Refusal+": "+entry.Terms)
		case known[name] != admission{}:
			a.trust.Audit(core.EventAttached, name, "changed: "+entry.Terms)
		default:
			a.trust.Audit(core.EventAttached, name, "added: "+entry.Terms)
		}
	}
}

// Warnings names the peers with a revoked key, and an error of the store.
func (a *Admissions) Warnings() (warnings []string) {
	known, peers, err := a.snapshot()
	if err != nil {
		warnings = append(warnings, fmt.Sprintf("the list of attached peers is not stored: %v; fix that, and reload", err))
	}
	for _, w := range peers {
		if known[w.Name].Refusal == errRevoked.Error() {
			warnings = append(warnings, fmt.Sprintf("WireGuard peer %s is refused, because %v; remove its entry, replace its publicKey, or run: meshd wireguard %[1]s --new-key", w.Name, errRevoked))
		}
	}
	return warnings
}
