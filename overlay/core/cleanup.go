package core

import (
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Cleanup removes what a gateway with DeviceTUN left on the host when it crashed or was closed for a restart: routes,
// sysctls, its nftables table and the kernel's WireGuard interface. It uses Store, Interface and Logger of cfg.
//
// Without the state, Cleanup still removes the rules and routes that carry the name of the interface. What only the state
// identifies stays after a crash: sysctls, routes through hosts of a LAN, and the kernel's WireGuard interface.
//
// Cleanup returns ErrStateInUse, or os.ErrExist. os.ErrExist says that another process has the interface, which Cleanup
// then leaves unchanged.
func Cleanup(cfg Config) (err error) {
	if err := cfg.Validate(); err != nil {
		return err
	}
	cfg = cfg.withDefaults()
	if dir := stateDir(cfg.Store); dir != "" && isMissing(dir) { // the lock would create the directory
		return cleanUpHost(cleanupConfig(cfg, GatewayID{}))
	}
	unlock, err := cfg.Store.Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	var id GatewayID
	if self, err := state.Load(cfg.Store, cfg.Now); err == nil {
		id = self.ID
	} else if !errors.Is(err, ErrNoState) {
		return err
	}
	return cleanUpHost(cleanupConfig(cfg, id))
}

func cleanUpHost(host router.CleanupConfig) error {
	if err := router.CleanupLastRun(host); err != nil {
		return err
	}
	if err := router.Cleanup(host); err != nil {
		return err
	}
	return wgdev.RemoveControlSocket(host.Interface)
}

func isMissing(path string) bool {
	_, err := os.Stat(path)
	return errors.Is(err, fs.ErrNotExist)
}

// RestoreProtection installs the unreachable routes, the rule for uplinks and the kill switch of the gateway's last run, and
// reports whether that run has stored any. Call it at boot, before the network is up. Mesh.Close and Cleanup remove them.
func RestoreProtection(store *DirStore) (bool, error) {
	return router.RestoreProtection(stateDir(store), slog.New(slog.DiscardHandler))
}

// cleanupLastRun removes the rules and routes that the last run has left under another configuration.
func (m *Mesh) cleanupLastRun() {
	cfg := cleanupConfig(m.cfg, m.self.ID)
	cfg.Log = m.report.Log
	if m.cfg.Device != DeviceTUN {
		cfg.Interface = "" // this run has no interface
	}
	m.report.WarnIf(check.Takeover, "rules and routes of the previous process were not removed", router.CleanupLastRun(cfg))
}

func cleanupConfig(cfg Config, id GatewayID) router.CleanupConfig {
	return router.CleanupConfig{
		Interface: cfg.Interface, Owner: id.String(), Dir: stateDir(cfg.Store), Log: cfg.Logger,
	}
}

// stateDir is the directory of a store; empty if it has none.
func stateDir(s Store) string {
	if dir, ok := s.(*DirStore); ok {
		return filepath.Clean(dir.Dir())
	}
	return ""
}
