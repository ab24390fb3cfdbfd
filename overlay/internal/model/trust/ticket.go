package trust

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Ticket is a join token. It lets gateways enrol with one issuer, the redeemer.
//
// The text of a ticket is "pm1-" and, in base64, the signed ticket object followed by a secret seed. The object tells
// the joining gateway which mesh to trust, where to connect, and which certificate to expect. The seed yields the
// ticket key, with which the gateway signs its request to prove that it has the ticket.
//
// A Ticket holds that seed, so it prints as "[redacted]". A parsed Ticket is immutable, and safe for concurrent use.
type Ticket struct {
	ID               [16]byte
	Key              [32]byte // Ed25519 public key of the seed
	RedeemerIdentity IdentityKey
	RedeemerLink     ExchangeKey    // the key to which the enrolment request is encrypted
	LedgerEpoch      [16]byte       // identifies the redeemer's ledger
	Gateway          string         // the name of the joining gateway; see Admission.Slot
	Site             string         // the site of the joining gateway
	Prefixes         []netip.Prefix // the prefixes to grant, ascending
	Expiry           time.Time
	Root             *Root
	Delegation       *Delegation      // the delegation whose key signs the ticket
	Seeds            []netip.AddrPort // the endpoints that the joining gateway contacts first; unrelated to the secret seed
	Bound            IdentityKey      // the only identity that may redeem the ticket; if zero, the first gateway that presents it
	Epochs           [][]byte         // the epoch objects of Root
	Permissions      Permissions
	// SitePrefix is set only in a ticket that admits a whole organisation, and is exchanged for a delegation.
	// Site is then the name of the organisation, and Prefixes are its ranges.
	SitePrefix string
	Admission
	// SeedNames are further Seeds, as "host:port".
	SeedNames []string
	// seed returns the secret from which the ticket key is derived. It is a function, because package fmt does not call
	// the methods of a Ticket in an unexported field of another struct. fmt then prints all fields, but cannot
	// print the variables of a closure.
	seed func() [32]byte
}

// The field numbers of a ticket object (docs/dev/protocol.md, section 2).
const (
	ticketFieldID               = 1
	ticketFieldKey              = 2
	ticketFieldRedeemerIdentity = 3
	ticketFieldRedeemerLink     = 4
	ticketFieldLedgerEpoch      = 5
	ticketFieldGateway          = 6
	ticketFieldSite             = 7
	ticketFieldPrefixes         = 8
	ticketFieldExpiry           = 9
	ticketFieldGenesis          = 10
	ticketFieldDelegation       = 11
	ticketFieldSeeds            = 12
	ticketFieldBound            = 13
	ticketFieldEpochs           = 14
	ticketFieldPermissions      = 15
	ticketFieldSitePrefix       = 16
	ticketFieldUses             = 17
	ticketFieldFlags            = 18
	ticketFieldSeedNames        = 19
)

// MaxSeedNames bounds Ticket.SeedNames.
const MaxSeedNames = 4

// ticketPrefix begins every ticket's text (docs/dev/protocol.md, section 2).
const ticketPrefix = "pm1-"

// maxTicketText bounds what is decoded: 8 KiB and the seed in base64.
const maxTicketText = 12 << 10

// String returns "[redacted]".
func (t Ticket) String() string { return "[redacted]" }

// Format implements fmt.Formatter for every verb.
func (t Ticket) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, "[redacted]") }

// LogValue implements slog.LogValuer.
func (t Ticket) LogValue() slog.Value { return slog.StringValue("[redacted]") }

// MarshalText implements encoding.TextMarshaler, so that JSON is safe too.
func (t Ticket) MarshalText() ([]byte, error) { return []byte("[redacted]"), nil }

// Sign draws the ID and then the seed of the ticket from random, signs the ticket, and returns its secret text.
// It fails if random fails, or if ParseTicket would refuse the text.
func (t *Ticket) Sign(issuer ed25519.PrivateKey, random io.Reader) (string, error) {
	var seed [32]byte
	for _, b := range [][]byte{t.ID[:], seed[:]} {
		if _, err := io.ReadFull(random, b); err != nil {
			return "", err
		}
	}
	t.seed = func() [32]byte { return seed }
	t.Key = [32]byte(t.key().Public().(ed25519.PublicKey))
	raw, err := t.encode(issuer)
	if err != nil {
		return "", wrap("ticket", err)
	}
	text := ticketPrefix + base64.RawURLEncoding.EncodeToString(append(raw, seed[:]...))
	// Do not hand out a ticket that cannot be redeemed, for example because of a bad name or a prefix out of range.
	if _, err := ParseTicket(text); err != nil {
		return "", err
	}
	return text, nil
}

// encode returns the ticket object, without the seed.
func (t *Ticket) encode(issuer ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(ticketFieldID, t.ID[:])
	w.Field(ticketFieldKey, t.Key[:])
	w.Field(ticketFieldRedeemerIdentity, t.RedeemerIdentity[:])
	w.Field(ticketFieldRedeemerLink, t.RedeemerLink[:])
	w.Field(ticketFieldLedgerEpoch, t.LedgerEpoch[:])
	w.Name(ticketFieldGateway, t.Gateway)
	w.Name(ticketFieldSite, t.Site)
	w.Field(ticketFieldPrefixes, wire.Prefixes(t.Prefixes))
	w.Time(ticketFieldExpiry, t.Expiry)
	w.Field(ticketFieldGenesis, t.Root.Genesis.raw)
	w.Field(ticketFieldDelegation, t.Delegation.raw)
	w.Field(ticketFieldSeeds, wire.AddrPorts(t.Seeds))
	if t.Bound != (IdentityKey{}) {
		w.Field(ticketFieldBound, t.Bound[:])
	}
	w.Field(ticketFieldEpochs, concat(t.Epochs))
	w.Uint32(ticketFieldPermissions, uint32(t.Permissions))
	w.Field(ticketFieldSitePrefix, []byte(t.SitePrefix))
	t.Admission.encode(&w)
	w.Optional(ticketFieldSeedNames, []byte(strings.Join(t.SeedNames, " ")))
	return encode(wire.Ticket, t.Root.id, &w, issuer)
}

// key is the key pair that signs the enrolment request.
func (t *Ticket) key() ed25519.PrivateKey {
	seed := t.seed()
	return ed25519.NewKeyFromSeed(seed[:])
}

var errTicketText = fmt.Errorf("not a ticket, want the whole text from pm1- to its end: %w", ErrFormat)

// ParseTicket decodes the text of a ticket and verifies its signatures. It ignores white space around the text and line
// breaks within the text. It does not check the expiry; the redeemer does. The errors wrap those of errors.go,
// and never repeat the secret text.
func ParseTicket(text string) (*Ticket, error) {
	text, ok := strings.CutPrefix(strings.TrimSpace(text), ticketPrefix)
	if !ok || len(text) > maxTicketText {
		return nil, errTicketText
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(text)
	if err != nil || len(b) < seedLen {
		return nil, errTicketText
	}
	objectLen := len(b) - seedLen
	raw, seed := b[:objectLen], [seedLen]byte(b[objectLen:])
	t := &Ticket{seed: func() [32]byte { return seed }}
	o, err := wire.Decode(wire.Ticket, raw)
	if err != nil {
		return nil, errTicketText
	}
	if err := t.decode(o); err != nil {
		return nil, wrap("ticket", err)
	}
	if err := t.verify(o); err != nil {
		return nil, wrap("ticket", err)
	}
	return t, nil
}

// decode fills t from a ticket object. It builds t.Root from the genesis and the epochs that the ticket carries.
func (t *Ticket) decode(o wire.Object) error {
	r := wire.NewReader(o.Body)
	r.RequiredFixed(ticketFieldID, t.ID[:])
	r.RequiredFixed(ticketFieldKey, t.Key[:])
	r.RequiredFixed(ticketFieldRedeemerIdentity, t.RedeemerIdentity[:])
	r.RequiredFixed(ticketFieldRedeemerLink, t.RedeemerLink[:])
	r.RequiredFixed(ticketFieldLedgerEpoch, t.LedgerEpoch[:])
	t.Gateway = r.RequiredName(ticketFieldGateway)
	t.Site = r.RequiredName(ticketFieldSite)
	var err error
	t.Prefixes, err = wire.DecodePrefixes(r.Field(ticketFieldPrefixes), MaxGrants)
	r.Fail(err)
	t.Expiry = r.Time(ticketFieldExpiry)
	genesis := r.Required(ticketFieldGenesis)
	delegation := r.Required(ticketFieldDelegation)
	t.Seeds, err = wire.DecodeAddrPorts(r.Required(ticketFieldSeeds), MaxEndpoints)
	r.Fail(err)
	r.NonZero(ticketFieldBound, t.Bound[:])
	t.Epochs, err = wire.SplitList(wire.Epoch, r.Field(ticketFieldEpochs))
	r.Fail(err)
	t.Permissions = Permissions(r.Uint32(ticketFieldPermissions))
	t.SitePrefix = string(r.Field(ticketFieldSitePrefix))
	t.decodeAdmission(r)
	if names := r.Optional(ticketFieldSeedNames); names != nil {
		t.SeedNames = strings.Split(string(names), " ")
	}
	if len(t.SeedNames) > MaxSeedNames {
		r.Fail(fmt.Errorf("%w: %d names of seeds", ErrFormat, len(t.SeedNames)))
	}
	if err := r.Close(); err != nil {
		return err
	}
	if t.Root, err = NewRoot(genesis, t.Epochs); err != nil {
		return err
	}
	t.Delegation, err = DecodeDelegation(delegation)
	return err
}

// verify checks the signatures, that the seed belongs to the ticket key, and that the ticket promises no more than
// its delegation may grant.
func (t *Ticket) verify(o wire.Object) error {
	if err := t.Root.VerifyDelegation(t.Delegation); err != nil {
		return err
	}
	if !o.Verify(t.Root.id, 0, t.Delegation.Key[:]) {
		return ErrSignature
	}
	if [32]byte(t.key().Public().(ed25519.PublicKey)) != t.Key {
		return fmt.Errorf("secret part does not fit: %w", ErrSignature)
	}
	if t.SitePrefix != "" {
		// The authority signs the delegation of an organisation, so the limits of t.Delegation do not apply.
		return nil
	}
	block := OverlayBlock(t.Root.id)
	for _, p := range t.Prefixes {
		if err := CheckGrant(p, block); err != nil {
			return err
		}
		if !within(p, t.Delegation.Ranges) {
			return fmt.Errorf("prefix %v: %w", p, ErrChain)
		}
	}
	excessPermissions := t.Permissions &^ t.Delegation.Permissions
	if !strings.HasPrefix(t.Site, t.Delegation.SitePrefix) || excessPermissions != 0 {
		return ErrChain
	}
	return nil
}
