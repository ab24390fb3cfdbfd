package meshtypes

// PaperRequest says what the root CA is asked to sign. The zero value makes this gateway an issuer of its
// organisation. JSON-stable.
type PaperRequest struct {
	// Organisation describes a new organisation. If it has no name, its Ranges are added to this gateway's organisation.
	Organisation Organisation `json:"organisation,omitzero"`
	// For is the JoinKey of the first machine of a new organisation.
	For string `json:"for,omitempty"`
	// Remove revokes the organisation of that name instead.
	Remove bool `json:"remove,omitempty"`
}

// RootCA is what a gateway knows about the root CA. Nothing in it is secret. JSON-stable.
type RootCA struct {
	// KeyHere says that the state of this gateway has the root CA key. Gateways do not tell each other that.
	KeyHere bool `json:"keyHere"`
	// Parties is the number of keys of a multi-party root CA, which has no recovery secret; otherwise zero.
	Parties int `json:"parties,omitempty"`
	// PendingKey is the Paper.Key of this gateway's signing request, until that is installed.
	PendingKey string `json:"pendingKey,omitempty"`
	// Organisations are the organisations of the known gateways. The founder's is missing if it has no constraints.
	Organisations []Organisation `json:"organisations,omitempty"`
	// Revoked names the organisations of known gateways that were revoked as a whole.
	Revoked []string `json:"revoked,omitempty"`
}

// RecoverRequest says how the root CA key is replaced.
type RecoverRequest struct {
	// Secret is the current recovery secret: InitResult.Recovery, or Next of the previous recovery.
	Secret Secret
	// Without are gateways to revoke.
	Without []string
	// Stolen says that the old keys are compromised. Within ten seconds, gateways reject every certificate that those keys
	// have signed or sign later. Members that have not renewed by then need new tickets. Without Stolen, such members renew
	// when they return.
	Stolen bool
	// KeepIssuers gives the other issuers of this organisation new keys. The issuers of other organisations always get new keys.
	KeepIssuers bool

	// Next is the new recovery secret, which replaces Secret; see NewRecoverySecret. Store it before the call.
	Next Secret
	// Plan is the Recovery.Plan that the operator has reviewed. If it is empty, the call is a dry run and changes nothing.
	Plan string
}

// Recovery is what Recover does, or would do. JSON-stable.
type Recovery struct {
	Members []Member `json:"members"` // the members that the new root CA certifies
	Plan    string   `json:"plan"`    // the value for RecoverRequest.Plan
	// Behind are the members that have not renewed their certificates. In a dry run, they are the members that are down.
	Behind []string `json:"behind,omitempty"`
	// Organisations are the organisations of Members, except the founder's.
	Organisations []Organisation `json:"organisations,omitempty"`
}
