package overlay

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// recoveryWait is how long members have to follow before Recover names those that did not.
const recoveryWait = 10 * time.Second

// ErrRecoverySecret says that a secret is not the one that can replace the authority now.
var ErrRecoverySecret = errors.New("wrong recovery secret")

// NewRecoverySecret draws one for RecoverRequest.Next.
func NewRecoverySecret() Secret {
	return secretOf(newSigningKey())
}

// RecoverySecret takes the text of one, also with the spaces and dashes that a copy may have.
func RecoverySecret(text string) Secret {
	return Secret{strings.Join(strings.Fields(plaintext.Typed(text)), "")}
}

func (s Secret) signingKey() (ed25519.PrivateKey, error) {
	seed, err := base64.RawURLEncoding.DecodeString(s.text)
	if err != nil || len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf(`%w: it has %d characters, want 43 letters, digits, "-" or "_"`, ErrRecoverySecret, len(s.text))
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// RecoverRequest says how the authority is replaced.
type RecoverRequest struct {
	// Secret is that of Init, or Next of the recovery before.
	Secret Secret
	// Without are gateways that are removed.
	Without []string
	// Stolen ends all that the old keys have signed or will sign, after ten seconds at most. Members
	// that have not followed by then need new tickets. Else they have the life of a certificate.
	Stolen bool
	// KeepIssuers gives the other issuers of this organisation new keys, as those of others get.
	KeepIssuers bool

	// Next takes the place of Secret. Keep it before the call.
	Next Secret
	// Plan is Recovery.Plan of the members that were looked at. If it is empty, nothing is changed.
	Plan string
}

// Recovery is what Recover does, or would do. JSON-stable.
type Recovery struct {
	Members []Member `json:"members"` // that the new authority vouches for
	Plan    string   `json:"plan"`
	// Behind are those of them that have not followed; before, those that do not answer.
	Behind []string `json:"behind,omitempty"`
	// Organisations are the bounds of those members, but for the founder's.
	Organisations []Organisation `json:"organisations,omitempty"`
}

// Recover makes this gateway the authority and the only issuer of its organisation. The members that it knows,
// and no others, get new certificates while they run. Open tickets are void.
//
// After an error of the store it may take effect at the next start: keep both secrets.
func (t *Trust) Recover(ctx context.Context, req RecoverRequest) (Recovery, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	recovery, err := t.recoveryKey(req.Secret)
	if err != nil {
		return Recovery{}, err
	}
	kept, dropped, err := t.divide(req.Without)
	if err := errors.Join(err, ended(t.stopped)); err != nil {
		return Recovery{}, err
	}
	issuers, err := t.issuersAfter(kept, req)
	if err != nil {
		return Recovery{}, err
	}
	out := t.plan(kept, issuers)
	if req.Plan == "" {
		return out, nil
	}
	if req.Plan != out.Plan {
		return out, errors.New("the members have changed since they were shown; nothing was done")
	}
	next, err := req.Next.signingKey()
	if err != nil || next.Equal(recovery) {
		return out, errors.New("want a new secret for the next recovery")
	}
	e := epochMaker{t, newSigningKey(), t.fellows.self.root.Epoch() + 1, t.fellows.self.now()}
	if err := e.begin(recovery, next, kept); err != nil {
		return out, err
	}
	for _, r := range dropped {
		c := r.Chain.Certificate
		err = errors.Join(err, e.revoke(trust.RevokeIdentity, c.Identity[:]), e.revoke(trust.RevokeIdentity, new(cmp.Or(c.Origin, c.Identity))[:]))
	}
	ctx = context.WithoutCancel(ctx) // there is no way back, and a thief must not stay
	if failed := t.fellows.renew(ctx); failed != nil && t.fellows.outdated() {
		return out, errors.Join(err, failed)
	}
	out.Behind = e.await(ctx, kept, issuers)
	for old := uint32(0); old < e.number && req.Stolen; old++ {
		err = errors.Join(err, e.revoke(trust.RevokeEpoch, trust.EpochTarget(old)))
	}
	return out, err
}

func (t *Trust) recoveryKey(s Secret) (ed25519.PrivateKey, error) {
	if t.fellows.self.root.Genesis.Council != nil {
		return nil, errors.New("a mesh of equals has no recovery secret: its authorities sign for a new issuer")
	}
	key, err := s.signingKey()
	if err != nil {
		return nil, err
	}
	root, public, why := t.fellows.self.root, key.Public().(ed25519.PublicKey), "it is mistyped, or of another mesh"
	if root.Recovers(root.Epoch(), public) {
		return key, nil
	}
	for old := range root.Epoch() {
		if root.Recovers(old, public) {
			why = "it was used; want the one that the last recovery printed"
		}
	}
	t.fellows.refused("", "recovery secret: %s", why)
	return nil, fmt.Errorf("%w: %s", ErrRecoverySecret, why)
}

// divide says who stays a member.
func (t *Trust) divide(without []string) (kept, dropped []*record.Record, err error) {
	self := t.fellows.self
	for _, r := range t.fellows.registry.sortedRecords() {
		switch name := r.Chain.Certificate.Gateway; {
		case r.ID == self.id:
		case slices.Contains(without, name), t.fellows.registry.kin(r) && name == self.certificate().Gateway:
			dropped = append(dropped, r)
		case r.Capabilities&record.Recovers == 0:
			err = errors.Join(err, fmt.Errorf("the version of %s cannot follow a recovery: upgrade it first, or go on without it", name))
		default:
			kept = append(kept, r)
		}
	}
	for _, name := range without {
		if !slices.Contains(namesOf(dropped), name) {
			err = errors.Join(err, fmt.Errorf("no other member is called %q: %w", name, ErrUnknownGateway))
		}
	}
	return slices.Insert(kept, 0, &record.Record{ID: self.id, Chain: *self.current.Load()}), dropped, err
}

// issuersAfter are the others that get issuing keys.
func (t *Trust) issuersAfter(kept []*record.Record, req RecoverRequest) (map[GatewayID]bool, error) {
	g, issuers := t.fellows.registry, make(map[GatewayID]bool)
	served := map[string]bool{g.organisationOf(kept[0]): true}
	for _, r := range kept {
		if r.Issues && (req.KeepIssuers || !g.kin(r)) {
			issuers[r.ID], served[g.organisationOf(r)] = true, true
		}
	}
	for _, r := range kept {
		if name := g.organisationOf(r); req.Stolen && !served[name] {
			return nil, fmt.Errorf("organisation %s would have no issuer: recover at one of its gateways, or without them", name)
		}
	}
	return issuers, nil
}

func (t *Trust) plan(kept []*record.Record, issuers map[GatewayID]bool) (out Recovery) {
	sum, shown := sha256.New(), make(map[string]bool)
	for _, r := range kept {
		c := r.Chain.Certificate
		m := Member{Gateway: c.Gateway, Site: c.Site, ID: r.ID.String(), Prefixes: grantsOf(c), Relay: c.Permissions&trust.MayRelay != 0, NotAfter: c.NotAfter}
		m.Issuer = issuers[r.ID] || r == kept[0]
		o := boundsOf(r.Chain.Delegation)
		if o.Name != "" && !shown[fmt.Sprint(o)] {
			out.Organisations, shown[fmt.Sprint(o)] = append(out.Organisations, o), true
		}
		fmt.Fprintln(sum, m.Gateway, m.Site, m.ID, m.Prefixes, m.Relay, m.Issuer, o)
		if out.Members = append(out.Members, m); r.ID != t.fellows.self.id && !t.fellows.answers(r.ID) {
			out.Behind = append(out.Behind, m.Gateway)
		}
	}
	out.Plan = fmt.Sprintf("%x", sum.Sum(nil))
	return out
}

// epochMaker is one recovery.
type epochMaker struct {
	*Trust
	authority ed25519.PrivateKey
	number    uint32
	now       time.Time
}

// overlap is when the last honest certificate of the epoch before has ended.
func (e epochMaker) overlap() time.Time { return e.now.Add(certificateLifetime + certificateLead) }

// begin stores the epoch with its keys, and spreads it.
func (e epochMaker) begin(recovery, next ed25519.PrivateKey, kept []*record.Record) error {
	f, self := e.fellows, e.fellows.self
	epoch, err := trust.Epoch{
		Number: e.number, Key: publicOf(e.authority), OverlapUntil: e.overlap(),
		NextRecovery: trust.RecoveryHash(next.Public().(ed25519.PublicKey)), Recovery: publicOf(recovery),
	}.Sign(self.mesh, recovery, e.authority)
	if err != nil {
		return err
	}
	i := &issuer{store: self.store, root: self.root, key: newSigningKey(), ledgerHold: &ledgerHold{ledger: newLedger()}}
	bounds := boundsOf(kept[0].Chain.Delegation)
	if bounds.Name == "" { // a thief of the authority may have written the own delegation
		bounds = unbounded()
	}
	if i.delegation, err = bounds.terms(publicOf(i.key), e.number, e.now).Sign(self.mesh, e.authority); err != nil {
		return err
	}
	i.ledger.carry(i.delegation, kept)
	if err := e.store(i, stateFile{fileEpochs, encodeList(append(self.root.Epochs(), epoch))}, keyFile(fileAuthority, e.authority.Seed())); err != nil {
		return err
	}
	f.install(i)
	return f.registry.mergeRevocations([][]byte{epoch})
}

func (e epochMaker) revoke(kind trust.RevocationKind, target []byte) error {
	// Of too many entries the lowest numbers stay: those that end epochs.
	v := trust.Revocation{Kind: kind, Target: target, KeepUntil: e.overlap().Add(2 * trust.Tolerance), Number: 2}
	if kind == trust.RevokeEpoch {
		v.Number = 1
	}
	raw, err := v.Sign(e.fellows.self.mesh, e.authority)
	if err != nil {
		return err
	}
	return e.fellows.registry.mergeRevocations([][]byte{raw})
}

// await tells the members until all that answer have followed, and know that of each other.
// It returns who has not.
func (e epochMaker) await(ctx context.Context, members []*record.Record, issuers map[GatewayID]bool) []string {
	f := e.fellows
	tellAll := func(ctx context.Context, records []*record.Record) {
		var g errgroup.Group
		g.SetLimit(32)
		for _, r := range records {
			if f.answers(r.ID) {
				g.Go(func() error {
					if err := e.tell(ctx, r.ID); err != nil || !issuers[r.ID] {
						return err
					}
					return e.appoint(ctx, r.ID)
				})
			}
		}
		_ = g.Wait() // its record shows who has heard
	}
	following, cancel := context.WithTimeout(ctx, recoveryWait)
	defer cancel()
	behind := slices.Clone(members[1:])
	for following.Err() == nil && slices.ContainsFunc(behind, func(r *record.Record) bool { return f.answers(r.ID) }) {
		tellAll(following, behind)
		sleep(following, fellowPause)
		behind = slices.DeleteFunc(behind, func(r *record.Record) bool {
			now, ok := f.registry.book.Get(r.ID)
			return ok && now.Chain.Delegation.Epoch == e.number && (now.Issues || !issuers[r.ID])
		})
	}
	ctx, cancel = context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	tellAll(ctx, members[1:])
	sleep(ctx, fellowPause)
	return namesOf(behind)
}
