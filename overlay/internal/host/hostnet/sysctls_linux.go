package hostnet

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// sysctls reads and writes kernel settings of the calling thread's namespace, including the pseudo settings for
// interface features and proxy entries.
type sysctls struct {
	// withoutForce simulates a kernel before 6.17, which has no force_forwarding. Only tests set it.
	withoutForce bool
}

func (s sysctls) path(k setting) string { return filepath.Join("/proc/sys", string(k)) }

func (s sysctls) read(k setting) (string, error) {
	if k.isFeature() {
		return readFeature(k)
	}
	if k.isProxy() {
		return readProxy(k)
	}
	b, err := os.ReadFile(s.path(k))
	if err != nil {
		return "", fmt.Errorf("read setting: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

func (s sysctls) write(k setting, value string) error {
	if k.isFeature() {
		return writeFeature(k, value)
	}
	if k.isProxy() {
		return writeProxy(k, value)
	}
	f, err := os.OpenFile(s.path(k), os.O_WRONLY, 0)
	if err == nil {
		_, err = f.WriteString(value)
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return fmt.Errorf("set %s to %s: %w", k, value, err)
	}
	return nil
}

// writable returns an error if this process may not write a setting. Most containers mount /proc/sys read-only.
// It ignores all other errors, which the write itself reports.
func (s sysctls) writable(k setting) error {
	f, err := os.OpenFile(s.path(k), os.O_WRONLY, 0)
	if errors.Is(err, unix.EROFS) || errors.Is(err, fs.ErrPermission) {
		return err
	}
	if err == nil {
		_ = f.Close() // nothing was written
	}
	return nil
}

// is reports whether a setting exists and has the value.
func (s sysctls) is(k setting, value string) bool {
	v, err := s.read(k)
	return err == nil && v == value
}

// on reports whether a setting exists and has any value but 0.
func (s sysctls) on(k setting) bool {
	v, err := s.read(k)
	return err == nil && v != "0"
}

// hasForceForwarding reports whether the kernel can forward IPv6 for single interfaces.
func (s sysctls) hasForceForwarding() bool {
	if s.withoutForce {
		return false
	}
	_, err := os.Stat(s.path(setting6("all", forceForwarding)))
	return err == nil
}

// links6 returns the names of the interfaces that have IPv6 settings, with
// "default", in a fixed order.
func (s sysctls) links6() ([]string, error) {
	dir, err := os.ReadDir("/proc/sys/net/ipv6/conf")
	if err != nil {
		return nil, fmt.Errorf("read settings: %w", err)
	}
	var names []string
	for _, e := range dir {
		if e.Name() != "all" {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// ipv6 reports whether IPv6 works on the overlay interface, or will once it
// exists.
func (s sysctls) ipv6(link string) bool {
	const leaf = "disable_ipv6"
	if !s.is(setting6("all", leaf), "0") {
		return false
	}
	v, err := s.read(setting6(link, leaf))
	if errors.Is(err, fs.ErrNotExist) {
		v, err = s.read(setting6("default", leaf))
	}
	return err == nil && v == "0"
}
