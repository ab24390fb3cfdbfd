package ctl

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
)

// PeerKeyStore keeps the keys that meshd generates for WireGuard peers. When a peer leaves the configuration, its key is
// retired: the key gives no access, but can be restored within attach.KeepRetired.
// All methods must be safe for concurrent use.
type PeerKeyStore interface {
	PeerKeys() PeerKeys
	// ReplacePeerKey gives a peer a new key, and puts the key into effect. With restore, the peer gets its retired key back.
	ReplacePeerKey(ctx context.Context, name string, restore bool) error
}

// PeerKeys names the WireGuard peers that have generated keys. It contains no key.
type PeerKeys struct {
	Version   int              `json:"version"`
	Generated []string         `json:"generated"`
	Retired   []attach.Retired `json:"retired"`
}

// PeerKeyRequest asks for a new key for a peer or, with Restore, for the peer's retired key.
type PeerKeyRequest struct {
	Name    string `json:"-"` // of the peer; sent in the path
	Restore bool   `json:"restore,omitempty"`
}

func (q *PeerKeyRequest) encode(path string) (string, any) { return withName(path, q.Name), q }

func (q *PeerKeyRequest) decode(r *http.Request) error {
	q.Name = r.PathValue("name")
	return readBody(r, q)
}

// Check returns the *Error with which the daemon would refuse to replace or restore the key of a peer, or nil.
func (k PeerKeys) Check(name string, restore bool) error {
	restorable := func(r attach.Retired) bool { return r.Name == name && time.Since(r.Time) <= attach.KeepRetired }
	switch {
	case !slices.Contains(k.Generated, name):
		return &Error{
			Status: http.StatusNotFound, Message: fmt.Sprintf("the daemon has no WireGuard peer %q with a generated key", name),
			Hint: `give it an entry without "publicKey:" in "wireguard:", and run meshd reload`,
		}
	case restore && !slices.ContainsFunc(k.Retired, restorable):
		return &Error{
			Status: http.StatusConflict, Message: fmt.Sprintf("%s: %v", name, attach.ErrNoRetiredKey),
			Hint: "configure the device with its present key: meshd wireguard " + name + " --qr",
		}
	}
	return nil
}

func (s *Server) replacePeerKey(ctx context.Context, req PeerKeyRequest) (PeerKeys, error) {
	err := s.PeerKeys.ReplacePeerKey(ctx, req.Name, req.Restore)
	return s.PeerKeys.PeerKeys(), err
}

func (s *Server) listPeerKeys(context.Context, None) (PeerKeys, error) {
	return s.PeerKeys.PeerKeys(), nil
}
