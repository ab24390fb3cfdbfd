package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/wgpeer"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// fillKeys stores the gateway's public key in o. With --show-key or --qr, it also stores the preshared key, and the
// peer's private key if meshd generates that key.
//
// meshd generates the keys that an entry leaves out, and keeps them in the state directory: the gateway's key for the
// port, and the peer's key if the entry has no public key. If no daemon runs, this command generates a missing key
// itself. Otherwise it waits for the daemon to do so.
func (w *wireguardCommand) fillKeys(ctx context.Context, c *conf.Config, p *conf.WireGuard, o *wgpeer.Remote) error {
	store, release, err := w.openStore(ctx, c)
	if err != nil {
		return err
	}
	defer release()
	own := p.Keys.Private
	if own.IsZero() {
		if own, err = awaitKey(ctx, &w.paths, func() (wireguard.Secret, error) { return attach.PortKey(store, p.Port) }); err != nil {
			return explain(err, &w.paths)
		}
	}
	o.PublicKey = own.Public()
	if !w.showKey && !w.qr {
		return nil
	}
	o.Preshared = p.Keys.Preshared
	if p.PublicKey.IsZero() {
		if o.Key, err = awaitKey(ctx, &w.paths, func() (wireguard.Secret, error) { return attach.PeerKey(store, p.Name) }); err != nil {
			return explain(err, &w.paths)
		}
	}
	return nil
}

// openStore opens the gateway's state directory, and refuses any other directory: keys generated there would never be used.
// The store is read-only if a daemon has locked it. Otherwise openStore locks the store until the caller calls release.
func (w *wireguardCommand) openStore(ctx context.Context, c *conf.Config) (store core.Store, release func(), err error) {
	dir := c.State
	if w.paths.state == "" {
		if about, err := w.paths.client().About(ctx); err == nil {
			dir = about.State // the running daemon may have been started with --state
		}
	}
	store = core.OpenDir(dir)
	if _, err := store.Load("identity.key"); errors.Is(err, fs.ErrNotExist) {
		return nil, nil, cli.Hint(fmt.Errorf("%s is not the state directory of a gateway, which holds the keys", dir), "give the --state DIR that meshd run uses, or run meshd init or meshd join first")
	} else if err != nil {
		return nil, nil, explain(err, &w.paths)
	}
	unlock, err := store.Lock()
	if errors.Is(err, core.ErrStateInUse) {
		return readOnlyStore{store}, func() {}, nil
	}
	if err != nil {
		return nil, nil, explain(err, &w.paths)
	}
	return store, func() { _ = unlock() }, nil // after an error, the end of the process releases the lock
}

// readOnlyStore is the state of a running daemon. Only the daemon generates keys there, when
// it loads the configuration: two processes would generate different ones.
type readOnlyStore struct{ core.Store }

var errNoKey = errors.New("the daemon has no key for this peer yet")

func (readOnlyStore) Save(string, []byte) error { return errNoKey }

// keyWait is how long a daemon may take to read the configuration again.
const keyWait = 3 * time.Second

// awaitKey calls get until it returns a key, or another error than errNoKey. A running daemon has keyWait to generate the key.
func awaitKey(ctx context.Context, p *paths, get func() (wireguard.Secret, error)) (wireguard.Secret, error) {
	for end := time.Now().Add(keyWait); ; {
		key, err := get()
		if !errors.Is(err, errNoKey) {
			return key, err
		}
		if time.Now().After(end) || ctx.Err() != nil {
			return wireguard.Secret{}, cli.Hint(err, "reload the configuration: meshd reload"+runFlag(p))
		}
		time.Sleep(100 * time.Millisecond)
	}
}
