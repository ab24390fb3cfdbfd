package host

import (
	"fmt"
	"io/fs"
)

// Bits of st_mode (linux/stat.h).
const (
	kindMask  = 0o170000
	kindFIFO  = 0o010000
	kindChar  = 0o020000
	kindDir   = 0o040000
	kindBlock = 0o060000
	kindLink  = 0o120000
	kindSock  = 0o140000
	bitSetuid = 0o4000
	bitSetgid = 0o2000
	bitSticky = 0o1000
)

// fileMode converts the kernel's st_mode to an fs.FileMode.
func fileMode(raw uint32) fs.FileMode {
	m := fs.FileMode(raw & 0o777)
	switch raw & kindMask {
	case kindFIFO:
		m |= fs.ModeNamedPipe
	case kindChar:
		m |= fs.ModeDevice | fs.ModeCharDevice
	case kindDir:
		m |= fs.ModeDir
	case kindBlock:
		m |= fs.ModeDevice
	case kindLink:
		m |= fs.ModeSymlink
	case kindSock:
		m |= fs.ModeSocket
	}
	for bit, mode := range map[uint32]fs.FileMode{bitSetuid: fs.ModeSetuid, bitSetgid: fs.ModeSetgid, bitSticky: fs.ModeSticky} {
		if raw&bit != 0 {
			m |= mode
		}
	}
	return m
}

// Octal formats the permission bits of a mode as chmod takes them.
func Octal(m fs.FileMode) string {
	n := uint32(m.Perm())
	for bit, mode := range map[uint32]fs.FileMode{bitSetuid: fs.ModeSetuid, bitSetgid: fs.ModeSetgid, bitSticky: fs.ModeSticky} {
		if m&mode != 0 {
			n |= bit
		}
	}
	return fmt.Sprintf("%04o", n)
}
