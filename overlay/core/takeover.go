package core

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/support/fdset"
)

// A takeover replaces the process of a gateway, as for an upgrade, while its interface and routes stay in the kernel:
//
//  1. The old process calls CloseForTakeover. It gets the descriptors of the TUN device and the UDP port, and one more
//     descriptor that holds a takeoverState.
//  2. The new process passes these files to Open, in Config.Takeover.
//  3. loadTakeover checks that the state fits the new configuration, and resume restores the peers and LAN routes.

// CloseForTakeover is CloseToRestart without a gap in forwarding. It leaves the interface, addresses, routes, sysctls and
// nftables tables as they are. It returns the file descriptors that keep this configuration and the UDP port alive.
// Pass the files under their names to Config.Takeover of the next process, for example through systemd's file descriptor
// store, and then close them. Packets wait in the kernel meanwhile. The files hold no keys, so peers make new sessions
// with the next process.
//
// If no process takes the files, the host is as after a crash, and the next Open or Cleanup restores the host. Without
// DeviceTUN, or if the mesh has ended already, CloseForTakeover returns no files. The files are valid even with an error.
func (m *Mesh) CloseForTakeover() (map[string]*os.File, error) {
	m.hasSuccessor.Store(m.fds != nil) // only a gateway with a TUN device has descriptors to pass on
	err := m.CloseToRestart()
	return m.fds.Files(), err
}

// FirewallSocket returns a copy of the socket that owns the nftables table with the ACL and the rule for uplinks, or nil without
// DeviceTUN. While any process has the copy, that table outlasts a crash of this process and a flush of the ruleset.
// The copy must be closed once the next gateway is open.
func (m *Mesh) FirewallSocket() (*os.File, error) {
	if m.fds == nil {
		return nil, nil
	}
	fd, err := m.fds.Get(fdset.Firewall)
	if err != nil {
		return nil, fmt.Errorf("copy the socket of the firewall: %w", err)
	}
	return os.NewFile(uintptr(fd), fdset.Firewall), nil
}

// takeoverState is what a process tells its successor beside the descriptors (docs/dev/protocol.md, "Takeover").
type takeoverState struct {
	Version   int                 `json:"version"`
	Gateway   string              `json:"gateway"` // its ID
	Interface string              `json:"interface"`
	Datapath  Datapath            `json:"datapath"` // as configured
	KeepHost  bool                `json:"keep_host"`
	Peers     []trust.ExchangeKey `json:"peers"`          // the WireGuard keys of the peers that answered probes
	Idle      []trust.ExchangeKey `json:"idle,omitempty"` // those of Peers without a session
	Routes    []Route             `json:"routes"`
	LAN       []LANRoute          `json:"lan"`
}

const (
	// takeoverVersion changes when a process cannot use the TUN device of its predecessor, as with other IFF_ flags.
	takeoverVersion = 1
	takeoverFile    = "state"  // the name of the descriptor that holds the takeoverState
	maxTakeover     = 16 << 20 // the size limit of that state in bytes; a peer takes about 120
)

// saveTakeover adds the takeoverState to the descriptors for the next process. Call it after the loops have ended.
func (m *Mesh) saveTakeover() error {
	s := takeoverState{
		Version: takeoverVersion, Gateway: m.self.ID.String(), Interface: m.cfg.Interface, Datapath: m.cfg.Datapath, KeepHost: m.cfg.KeepHost,
		Routes: m.publisher.Configured(),
		LAN:    m.reconciler.LANRoutes(),
	}
	for _, p := range m.reconciler.Desired().Peers {
		if !m.peers.Alive(p.ID) {
			continue
		}
		s.Peers = append(s.Peers, p.WireGuard)
		if !m.mayHaveSession(p.ID) {
			s.Idle = append(s.Idle, p.WireGuard)
		}
	}
	data, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return m.fds.PutData(takeoverFile, data)
}

// loadTakeover returns the state of the previous process, and replaces Config.Routes with the routes of that process if
// they are still valid and granted. It returns nil if there is no such process. If the state is unusable or does not fit
// the configuration, loadTakeover closes that process's interface and returns nil. The start then goes on as after a crash.
func (m *Mesh) loadTakeover() *takeoverState {
	if len(m.cfg.Takeover) == 0 || m.fds == nil {
		return nil
	}
	var s *takeoverState
	data, err := m.fds.TakeData(takeoverFile, maxTakeover)
	if err == nil {
		s, err = parseTakeover(data, m.cfg, m.self.ID)
	}
	if err != nil {
		m.report.Log.Warn("interface of the previous process is not taken over", "err", err)
		m.fds.Drop(wgdev.TUNFile)
		return nil
	}
	m.report.Log.Info("taking over from the previous process", "peers", len(s.Peers))
	if validateRoutes(s.Routes) == nil && announce.CheckGranted(m.self, s.Routes) == nil {
		m.cfg.Routes = append([]Route{}, s.Routes...) // never nil, which would announce all grants
	}
	return s
}

// parseTakeover returns the state if a gateway with this configuration can use it.
func parseTakeover(data []byte, cfg Config, id GatewayID) (*takeoverState, error) {
	var s takeoverState
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, fmt.Errorf("its state is damaged: %w", err)
	}
	if err := s.check(cfg, id); err != nil {
		return nil, err
	}
	return &s, nil
}

// check says why a gateway with this configuration cannot use the interface.
func (s *takeoverState) check(cfg Config, id GatewayID) error {
	switch {
	case s.Version != takeoverVersion:
		return fmt.Errorf("its state has version %d, want %d", s.Version, takeoverVersion)
	case s.Gateway != id.String():
		return errors.New("it was another gateway")
	case s.Interface != cfg.Interface || s.Datapath != cfg.Datapath || s.KeepHost != cfg.KeepHost:
		return errors.New("interface, datapath or keepHost has changed")
	}
	return nil
}

// resume gives the reconciler the peers and LAN routes of the previous process, so that its first pass removes no route.
func (m *Mesh) resume(s *takeoverState) {
	m.reconciler.Adopt(s.Peers)
	if err := m.reconciler.SetLANRoutes(s.LAN); err != nil {
		m.report.Log.Warn("lan routes of the previous process are not taken over", "err", err)
	}
}

// openDescriptors returns the set of descriptors for the next process, filled with the descriptors of the previous
// process. Without a TUN device there is no takeover, so openDescriptors closes the inherited files and returns nil.
func openDescriptors(cfg Config) (*fdset.Set, error) {
	if cfg.Device == DeviceTUN {
		return fdset.New(cfg.Takeover)
	}
	closeFiles(cfg.Takeover)
	return nil, nil
}

func closeFiles(files map[string]*os.File) {
	for _, f := range files {
		_ = f.Close() // nothing was written
	}
}
