package router

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"path/filepath"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// CleanupConfig describes a gateway that does not run. The fields are those of Config and DatapathConfig.
type CleanupConfig struct {
	Interface, Owner, Dir string
	Log                   *slog.Logger
}

// Cleanup restores the host after a run that has left its configuration behind. It returns fs.ErrExist if another process
// has the interface, because the routes and rules with that name then belong to that process.
func Cleanup(cfg CleanupConfig) error {
	if err := cleanUpInterface(cfg); err != nil {
		return err
	}
	return removeStoredProtection(cfg.Dir)
}

// cleanUpInterface is Cleanup without the files for the next boot.
func cleanUpInterface(cfg CleanupConfig) error {
	if cfg.Dir == "" {
		return errNoDir
	}
	if err := hostnet.RemoveWireGuard(cfg.Interface, cfg.Owner); err != nil {
		return err
	}
	if _, err := net.InterfaceByName(cfg.Interface); err == nil {
		return fmt.Errorf("interface %s belongs to another process: %w", cfg.Interface, fs.ErrExist)
	}
	host, err := hostnet.Open(hostnet.Config{
		Link:         cfg.Interface,
		Journal:      filepath.Join(cfg.Dir, hostJournal),
		AllowBadDisk: true,
		Logger:       cfg.Log,
	})
	if err != nil {
		return err
	}
	attached := attachments{dir: cfg.Dir, log: cfg.Log}
	leaks := leakGuard{
		guard: hostnet.NewGuard(cfg.Interface, cfg.Log),
		link:  cfg.Interface,
		stale: newStaleFlows(cfg.Dir, cfg.Log),
	}
	return errors.Join(leaks.remove(host), host.Close(), attached.cleanUp(), removeTable(cfg))
}

// removeTable deletes the main nftables table, including the rule for uplinks.
func removeTable(cfg CleanupConfig) error {
	table, err := fw.Open(fw.Config{Link: cfg.Interface, Keep: true, Logger: cfg.Log})
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return err
	}
	return table.Close()
}
