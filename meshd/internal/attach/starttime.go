package attach

import (
	"log/slog"
	"path/filepath"

	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// timeStore returns the file that keeps the last start time of a router's endpoint. Config.Dir says why it is needed.
func (s *Set) timeStore(name string) timeCache {
	return timeCache{openvpn.TimeFile(filepath.Join(s.cfg.Dir, "openvpn-"+name+".time")), s.log}
}

// timeCache is a TimeFile that logs its errors as warnings and does not return them. After such an error, the tunnel
// depends on the wall clock alone.
type timeCache struct {
	openvpn.TimeFile
	log *slog.Logger
}

// Load implements openvpn.TimeStore.
func (c timeCache) Load() (uint32, error) {
	last, err := c.TimeFile.Load()
	if err != nil {
		c.log.Warn("start time of the last run is lost", "err", err)
	}
	return last, nil
}

// Save implements openvpn.TimeStore.
func (c timeCache) Save(t uint32) error {
	if err := c.TimeFile.Save(t); err != nil {
		c.log.Warn("start time is not stored", "err", err)
	}
	return nil
}
