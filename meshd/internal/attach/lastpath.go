package attach

import (
	"encoding/json"
	"errors"
	"io/fs"
	"maps"
	"net/netip"
)

// fileLastPaths has the lastPaths as JSON. A peer does not notice that this gateway has restarted until its own timers
// expire, so the next run sends the first packet.
const fileLastPaths = "attached-peers"

// lastPaths are the outer addresses of the attachments that were up, by INTERFACE/NAME.
type lastPaths map[string]lastPath

// lastPath is the outer address of a peer, and the local address that this gateway used for that peer.
type lastPath struct {
	Peer  netip.AddrPort `json:"peer"`
	Local netip.Addr     `json:"local,omitzero"`
}

func (s *Set) lastPath(device, name string) lastPath { return (*s.lastPaths.Load())[device+"/"+name] }

// loadLastPaths reads the addresses of the last run. It only logs an error, because the peers then reconnect by themselves.
func (s *Set) loadLastPaths() {
	var paths lastPaths
	b, err := s.cfg.Store.Load(fileLastPaths)
	if err == nil {
		err = json.Unmarshal(b, &paths)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.log.Warn("last addresses of attached peers cannot be read", "file", fileLastPaths, "err", err)
	}
	s.lastPaths.Store(&paths)
}

// saveLastPaths stores the outer addresses of the UDP attachments that are up, if those addresses have changed. The
// caller holds s.changing.
func (s *Set) saveLastPaths() {
	paths := make(lastPaths)
	for _, a := range s.Status() {
		canInitiate := a.Mode != ModeServer && a.Mode != ModeClient // an OpenVPN server cannot begin a session with a client
		if a.State == StateUp && a.Transport == "udp" && canInitiate {
			paths[a.Interface+"/"+a.Name] = lastPath{a.Peer, a.Local.Addr()}
		}
	}
	if maps.Equal(paths, *s.lastPaths.Load()) {
		return
	}
	b, err := json.Marshal(paths)
	if err == nil {
		err = s.cfg.Store.Save(fileLastPaths, b)
	}
	if err != nil {
		s.log.Warn("last addresses of attached peers are not stored", "err", err)
		return
	}
	s.lastPaths.Store(&paths)
}
