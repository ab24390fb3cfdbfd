package meshtypes

import (
	"net/netip"
	"time"
)

// Policy is the ACL of an organisation: which sources may open connections to its sites (docs/policy.md). JSON-stable.
//
// An issuer signs the text, and every gateway of the organisation fetches and enforces it. Most other fields show how far
// that rollout has come, as this gateway sees it.
type Policy struct {
	Organisation string    `json:"organisation"`
	Text         string    `json:"text"`
	By           string    `json:"by,omitempty"` // the issuer that signed it; empty if none was ever set
	Time         time.Time `json:"time,omitzero"`
	Behind       []string  `json:"behind,omitempty"`  // other gateways that do not enforce this version yet
	Missing      string    `json:"missing,omitempty"` // why this gateway denies all new connections instead of enforcing Text

	// Pending says that this gateway has Text, and has not installed its rules yet.
	Pending bool `json:"pending,omitempty"`
	// Installing are the gateways of Behind that have Text, and have not installed its rules yet.
	Installing []string `json:"installing,omitempty"`
	// Unknown are the gateways that may or may not enforce this version, because neither they nor an issuer answer.
	Unknown []string `json:"unknown,omitempty"`
	// Unenforced are the gateways that forward packets without the deny rules of Text: their nftables rules do not load,
	// or they cannot end offloaded flows.
	Unenforced []string `json:"unenforced,omitempty"`

	// Sites has the organisation to which each site name in an allow rule is bound. The rule does not follow the name to
	// another organisation.
	Sites map[string]string `json:"sites,omitempty"`
	Local []string          `json:"local,omitempty"` // what this gateway enforces beside Text: Config.ACL, and the default of Config.Strict

	// RollbackAt is the deadline of SetPolicyUnconfirmed, at the issuer that has signed Text.
	RollbackAt time.Time `json:"rollbackAt,omitzero"`
	// Unconfirmed says that the issuer named in By will roll Text back unless Text is confirmed at that issuer. Unlike
	// RollbackAt, it is set at every gateway.
	Unconfirmed bool `json:"unconfirmed,omitempty"`

	// DefaultDeny and Signers are those of the Document. Without a Document there are no Signers.
	DefaultDeny bool     `json:"defaultDeny,omitempty"`
	Signers     []string `json:"signers,omitempty"`
	// SigningIssuers are the known issuers that have the key of a signer.
	SigningIssuers []string `json:"signingIssuers,omitempty"`
	// Differing are the gateways with other rules or other signers than this gateway. Down are the gateways of Differing
	// that do not answer.
	Differing []string `json:"differing,omitempty"`
	Down      []string `json:"down,omitempty"`
	// Conflict names a concurrent version that this version has replaced here since the gateway started.
	Conflict string `json:"conflict,omitempty"`

	// Applying says what this issuer is waiting for. It is empty once the issuer has carried out the last Trust.ApplyFile.
	Applying string `json:"applying,omitempty"`
	// ApplyError says which part of that file the issuer has not carried out.
	ApplyError string `json:"applyError,omitempty"`
}

// Flow describes the first packet of a connection. JSON-stable.
// Gateways send its JSON form to each other.
type Flow struct {
	From     netip.Addr `json:"from"`
	To       netip.Addr `json:"to"`
	Protocol string     `json:"protocol"`       // tcp, udp, sctp or icmp
	Port     uint16     `json:"port,omitempty"` // destination port
}

// Verdict is the decision of an ACL about a Flow. JSON-stable.
// Gateways send its JSON form to each other.
type Verdict struct {
	Allow        bool   `json:"allow"`
	Line         int    `json:"line,omitempty"` // of the matching rule; zero if none matched
	Rule         string `json:"rule"`           // its text, or else the reason for the decision
	Organisation string `json:"organisation"`
	Gateway      string `json:"gateway"` // that evaluated the ACL
}

// RuleHits is the hit counter of a line of the ACL at one gateway. JSON-stable.
type RuleHits struct {
	Line    int    `json:"line,omitempty"` // zero for a rule that is not of the signed policy
	Rule    string `json:"rule"`
	Packets uint64 `json:"packets"` // counts the first packet of an allowed connection, and every denied packet
}
