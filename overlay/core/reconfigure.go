package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Settings are the fields of Config that can change while the gateway runs.
type Settings struct {
	Imports      []Import // also has the entries of Config.Accept
	ACL          []string
	Paths        []PathRule // a path in use that the rules forbid is given up at once
	SNAT         []netip.Prefix
	Shaping      Shaping
	ImpairAllow  []string // the impairments of an organisation that is no longer listed end
	Acknowledged []string
}

// SettingsOf returns a copy of the fields of c that can change while the gateway runs.
// It is no method, because the methods of Config are part of the stable API.
func SettingsOf(c Config) Settings {
	return Settings{
		Imports:      allImports(c.Accept, c.Imports),
		ACL:          c.ACL,
		Paths:        c.Paths,
		SNAT:         c.SNAT,
		Shaping:      c.Shaping,
		ImpairAllow:  c.ImpairAllow,
		Acknowledged: c.Acknowledged,
	}.clone()
}

func (s Settings) clone() Settings {
	s.Imports = slices.Clone(s.Imports)
	s.ACL = slices.Clone(s.ACL)
	s.Paths = slices.Clone(s.Paths)
	s.SNAT = slices.Clone(s.SNAT)
	s.ImpairAllow = slices.Clone(s.ImpairAllow)
	s.Acknowledged = slices.Clone(s.Acknowledged)
	return s
}

// checkSettings returns, joined, all errors of s on a gateway that has the device and the data path of c.
func (c Config) checkSettings(s Settings) error {
	errs := []error{checkImports(s.Imports), validatePaths(s.Paths), c.checkSNAT(s.SNAT), checkShaping(s.Shaping, c.Device, c.Datapath)}
	if err := CheckACL(s.ACL); err != nil {
		errs = append(errs, fmt.Errorf("acl: %w", err))
	}
	return errors.Join(errs...)
}

// Tunnels is the caller's step of a Reconfigure. The caller runs the tunnels of attached peers, and announces routes
// as those peers come and go, so only the caller can change them. The zero value is no step.
type Tunnels struct {
	// Apply changes the tunnels and the announced routes, or returns an error and changes nothing.
	// It must not call Reconfigure.
	Apply func() error
	// Changed says that Apply adds or removes sources of packets.
	Changed bool
}

// Settings returns the settings that are in effect.
func (m *Mesh) Settings() Settings { return m.settings.Load().clone() }

// Reconfigure replaces all settings, or none. It closes first and opens last, so no packet passes that both the old
// and the new settings deny. When it returns, the gateway has configured the host. Established TCP connections keep
// their source address. ctx limits only the wait for another change.
//
// Errors: those of Config.Validate, ErrUnsupported if the running data path cannot shape, that of tunnels.Apply, and ErrClosed.
func (m *Mesh) Reconfigure(ctx context.Context, next Settings, tunnels Tunnels) error {
	return m.reconfigure(ctx, func(s *Settings) { *s = next }, tunnels)
}

// SetACL replaces the local rules, Config.ACL. Errors: ErrClosed, and those of CheckACL.
func (m *Mesh) SetACL(rules []string) error {
	return m.reconfigure(context.Background(), func(s *Settings) { s.ACL = rules }, Tunnels{})
}

// ACL returns the local rules that are in effect.
func (m *Mesh) ACL() []string { return m.Settings().ACL }

// reconfigure takes an edit and not a value, so that a setter cannot undo a concurrent change of another setting.
func (m *Mesh) reconfigure(ctx context.Context, edit func(*Settings), tunnels Tunnels) error {
	select {
	case m.reconfiguring <- struct{}{}:
		defer func() { <-m.reconfiguring }()
	case <-ctx.Done():
		return ctx.Err()
	}
	old := *m.settings.Load()
	next := old
	edit(&next)
	next = next.clone()
	running := m.cfg
	running.Datapath = cmp.Or(m.datapath.Kind, m.cfg.Datapath) // the configuration may say auto
	if err := cmp.Or(loop.Closed(m.stopped), running.checkSettings(next)); err != nil {
		return err
	}
	if err := m.changeAccess(old, next, tunnels); err != nil {
		return err
	}
	m.prober.SetRules(next.Paths)
	m.reconciler.SetSNAT(next.SNAT)
	m.shaping.Set(next.Shaping)
	m.wanemu.SetAllow(next.ImpairAllow)
	m.report.Acknowledge(next.Acknowledged)
	m.settings.Store(&next)
	return m.awaitHost()
}

// changeAccess changes the sources of packets, which are the tunnels and the imports, and the local rules.
//
// Both cannot change at one instant. In between, the old rules could let a new source pass, or the new rules an old
// source. So if both change, interim rules apply while the sources change.
func (m *Mesh) changeAccess(old, next Settings, tunnels Tunnels) error {
	sourcesChange := tunnels.Changed || !slices.Equal(old.Imports, next.Imports)
	needsInterimRules := sourcesChange && !slices.Equal(old.ACL, next.ACL)
	if needsInterimRules {
		if err := cmp.Or(m.installACL(interimRules(old.ACL, next.ACL)), m.awaitHost()); err != nil {
			return err
		}
	}
	rules := next.ACL
	var refused error
	if tunnels.Apply != nil {
		refused = tunnels.Apply()
	}
	if refused == nil {
		m.reconciler.SetImports(routeImports(next.Imports))
		m.names.SetImports(next.Imports)
	} else {
		rules = old.ACL
	}
	if needsInterimRules {
		if err := m.awaitHost(); err != nil {
			return cmp.Or(refused, err)
		}
	}
	return cmp.Or(refused, m.installACL(rules))
}

func (m *Mesh) installACL(rules []string) error {
	defer events{m}.PolicyChanged() // has the reconciler install the rules
	return m.acl.SetLocal(rules)
}

// awaitHost waits until the reconciler has applied all current settings. The only error is ErrClosed.
func (m *Mesh) awaitHost() error {
	select {
	case <-m.reconciler.NextPass():
		return nil
	case <-m.stopped:
		return ErrClosed
	}
}

// interimRules returns local rules that allow nothing which either list denies. They have the deny rules of both lists,
// and the allow rules that both lists have in the same order, so that traffic which such a rule allows goes on.
func interimRules(a, b []string) (rules []string) {
	for _, rule := range a {
		if !allows(rule) {
			rules = append(rules, rule)
		} else if i := slices.Index(b, rule); i >= 0 {
			rules = append(rules, denyRules(b[:i])...)
			rules = append(rules, rule)
			b = b[i+1:]
		}
	}
	return append(rules, denyRules(b)...)
}

func denyRules(rules []string) []string { return slices.DeleteFunc(slices.Clone(rules), allows) }

func allows(rule string) bool {
	words := strings.Fields(strings.ToLower(rule))
	return slices.Contains(words[:min(len(words), 2)], "allow") // the verdict is the first or the second word
}
