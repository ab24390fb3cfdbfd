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
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// fileAdmissions is a JSON object with an admission for each name.
const fileAdmissions = "attached"

// admissionsInterval is how often end dates are compared with the clock. A timer would miss a step of the clock.
const admissionsInterval = time.Second

var errRevoked = errors.New("its key was revoked before this gateway was restored from a backup")

// accessEnded begins the refusal of a peer after its end date.
const accessEnded = "its access ended at "

// Refused reports whether the peer is down because Admissions refuse it.
func (s Status) Refused() bool {
	return s.LastError == errRevoked.Error() || strings.HasPrefix(s.LastError, accessEnded)
}

// Trust is the part of overlay.Trust that Admissions need.
type Trust interface {
	Audit(kind overlay.EventKind, name, text string)
	SetPeerKeyRevoked(key [32]byte, revoked bool)
	PeerKeyRevoked(key [32]byte) bool
}

// admission is the access of one attachment. Comparable.
type admission struct {
	Terms   string `json:"terms"`         // as in the audit log
	Key     string `json:"key,omitempty"` // the public key of a WireGuard peer
	Refusal string `json:"refusal,omitempty"`
}

// Admissions decide which WireGuard peers have access now. They audit each change of an attachment, also across
// restarts, and revoke the keys that leave the configuration. Safe for concurrent use, with one Update at a time.
type Admissions struct {
	store overlay.Store
	trust Trust
	now   func() time.Time
	poll  *time.Ticker // runs while there are WireGuard peers

	mu    sync.Mutex           // guards all below
	known map[string]admission // nil before the first Update of a state directory; replaced, never changed
	peers []conf.WireGuard     // of the last Update, with their keys
	err   error                // of the store
}

// LoadAdmissions reads the admissions of the last run. After an error, the first Update takes all attachments for new.
func LoadAdmissions(store overlay.Store, trust Trust, now func() time.Time) (*Admissions, error) {
	a := &Admissions{store: store, trust: trust, now: now, poll: time.NewTicker(admissionsInterval)}
	data, err := store.Load(fileAdmissions)
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err == nil && json.Unmarshal(data, &a.known) != nil {
		a.known = nil
		err = fmt.Errorf("%s: %w", fileAdmissions, overlay.ErrStateCorrupt)
	}
	return a, err
}

// Refusal is Config.Refusal. A revoked key that the operator has just configured again is not refused.
func (a *Admissions) Refusal(w conf.WireGuard) error {
	if !w.Until.IsZero() && !a.now().Before(w.Until) {
		return errors.New(accessEnded + w.Until.Format(time.RFC3339))
	}
	if known, _, _ := a.snapshot(); a.trust.PeerKeyRevoked(w.PublicKey) && !isAdded(known, w.PublicKey.String()) {
		return errRevoked
	}
	return nil
}

// isAdded reports whether a key is known to be in no admission.
func isAdded(admissions map[string]admission, key string) bool {
	for _, a := range admissions {
		if a.Key == key {
			return false
		}
	}
	return admissions != nil
}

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

// Due returns a channel that says when to call Stale.
func (a *Admissions) Due() <-chan time.Time { return a.poll.C }

// Stale reports whether the Refusal of a peer has changed since the last Update.
func (a *Admissions) Stale() bool {
	known, peers, _ := a.snapshot()
	return slices.ContainsFunc(peers, func(w conf.WireGuard) bool { return a.refusalText(w) != known[w.Name].Refusal })
}

// Update takes the attachments of the configuration that is in effect, and reports whether it has revoked a key.
func (a *Admissions) Update(c *conf.Config) (revoked bool) {
	known, _, err := a.snapshot()
	next := make(map[string]admission)
	for _, o := range c.OpenVPN {
		next[o.Name] = admission{Terms: termsOf(&o)}
	}
	var peers []conf.WireGuard
	for _, w := range c.WireGuard {
		complete, err := withKeys(a.store, []conf.WireGuard{w})
		if err != nil { // the status of the peer has the error
			next[w.Name] = known[w.Name]
			continue
		}
		w = complete[0]
		peers = append(peers, w)
		terms := fmt.Sprintf("WireGuard peer with key %v and %v", w.PublicKey, w.Prefixes)
		if !w.Until.IsZero() {
			terms += " until " + w.Until.Format(time.RFC3339)
		}
		next[w.Name] = admission{terms, w.PublicKey.String(), a.refusalText(w)}
	}
	revoked = a.setRevoked(known, next, true)
	a.setRevoked(next, known, false)
	a.audit(known, next)
	if err != nil || !maps.Equal(known, next) {
		data, _ := json.Marshal(next) // only strings
		err = a.store.Save(fileAdmissions, data)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.known = next
	if len(peers) == 0 {
		a.poll.Stop()
	} else if len(a.peers) == 0 {
		a.poll.Reset(admissionsInterval)
	}
	a.peers = peers
	a.err = err
	return revoked
}

// termsOf describes an OpenVPN entry. The terms are stored, so the text for the entries of 0.5.0 must not change.
func termsOf(o *conf.OpenVPN) string {
	switch {
	case !o.InPlace():
		return fmt.Sprintf("OpenVPN peer with %v", o.Prefixes)
	case len(o.Prefixes) == 0:
		return fmt.Sprintf("OpenVPN server of %s, which announces nothing", o.Server.Source.File)
	}
	return fmt.Sprintf("OpenVPN server of %s, which announces %v", o.Server.Source.File, o.Prefixes)
}

// setRevoked decides about the keys that are in some admissions, and not in the others. It reports whether there are any.
func (a *Admissions) setRevoked(some, others map[string]admission, revoked bool) (found bool) {
	for _, entry := range some {
		if key, err := wireguard.ParsePublicKey(entry.Key); err == nil && isAdded(others, entry.Key) {
			a.trust.SetPeerKeyRevoked(key, revoked)
			found = true
		}
	}
	return found
}

func (a *Admissions) audit(known, next map[string]admission) {
	for _, name := range slices.Sorted(maps.Keys(known)) {
		if _, stays := next[name]; !stays {
			a.trust.Audit(overlay.EventAttached, name, "removed: "+known[name].Terms)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(next)) {
		switch entry := next[name]; {
		case entry == known[name]:
		case entry.Refusal != "":
			a.trust.Audit(overlay.EventAttached, name, "refused, because "+entry.Refusal+": "+entry.Terms)
		case known[name] != admission{}:
			a.trust.Audit(overlay.EventAttached, name, "changed: "+entry.Terms)
		default:
			a.trust.Audit(overlay.EventAttached, name, "added: "+entry.Terms)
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
