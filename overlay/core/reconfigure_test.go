package core_test

import (
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func setShaping(t *testing.T, m *core.Mesh, shaping core.Shaping) error {
	s := m.Settings()
	s.Shaping = shaping
	return m.Reconfigure(t.Context(), s, core.Tunnels{})
}

func setAccept(t *testing.T, m *core.Mesh, accept []netip.Prefix) error {
	s := m.Settings()
	s.Imports = core.SettingsOf(core.Config{Accept: accept}).Imports
	return m.Reconfigure(t.Context(), s, core.Tunnels{})
}

// Both settings keep site 2 out: the first by its imports, and the second by a rule.
func TestReconfigureClosesFirstAndOpensLast(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		m := w.meshes[0]
		site2 := netip.MustParsePrefix("10.2.0.0/16")
		const allow, deny = "allow from 10.2.0.0/16 to any", "deny from 10.2.0.0/16 to any"
		notImported := core.Settings{Imports: []core.Import{{Prefix: netip.MustParsePrefix("10.3.0.0/16")}}, ACL: []string{allow}}
		denied := core.Settings{ACL: []string{deny}}
		has := func(when, rule string, imported bool) {
			t.Helper()
			if local := m.Trust().Policy().Local; len(local) != 1 || !strings.HasSuffix(local[0], rule) {
				t.Errorf("%s: the rules are %q, want %q", when, local, rule)
			}
			routed := slices.ContainsFunc(m.Status().Routes, func(r core.RouteStatus) bool { return r.Prefix == site2 })
			if routed != imported {
				t.Errorf("%s: site 2 is imported: %t, want %t", when, routed, imported)
			}
		}
		during := func(when string, imported bool, result error) core.Tunnels {
			return core.Tunnels{Apply: func() error {
				has(when, deny, imported)
				return result
			}}
		}
		w.routesTo(site2.String(), "gw-site2", 0)
		w.must(m.Reconfigure(t.Context(), notImported, core.Tunnels{}))
		has("at first", allow, false)

		inUse := errors.New("the port is in use")
		if err := m.Reconfigure(t.Context(), denied, during("in a change that fails", false, inUse)); !errors.Is(err, inUse) {
			t.Errorf("the error is %v, want that of the tunnels", err)
		}
		has("after that change", allow, false)

		w.must(m.Reconfigure(t.Context(), denied, during("before the import", false, nil)))
		has("after the import", deny, true)
		w.must(m.Reconfigure(t.Context(), notImported, during("before the import ends", true, nil)))
		has("after the import has ended", allow, false)

		// A new tunnel is a new source too.
		tunnels := during("before a new tunnel", false, nil)
		tunnels.Changed = true
		w.must(m.Reconfigure(t.Context(), core.Settings{Imports: notImported.Imports, ACL: denied.ACL}, tunnels))
	})
}

func TestReconfigureKeepsOpenOnlyWhatBothSettingsAllow(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		m := w.meshes[0]
		w.routesTo("10.2.0.0/16", "gw-site2", 0)
		const allow, denyRest = "allow from 10.2.0.0/24 to any", "deny from any to any"
		w.must(m.SetACL([]string{"deny from 10.2.0.1 to any", allow, "allow from 10.2.1.0/24 to any", denyRest}))
		next := core.Settings{ACL: []string{"allow from 10.2.2.0/24 to any", "deny from 10.2.0.2 to any", allow, denyRest}}
		observe := func() error {
			for from, want := range map[string]bool{"10.2.0.3": true, "10.2.0.1": false, "10.2.0.2": false, "10.2.1.1": false, "10.2.2.1": false} {
				if v, err := w.judge(0, from, "10.0.0.1"); err != nil || v.Allow != want {
					t.Errorf("from %s during the change: %+v, %v, want Allow %t", from, v, err, want)
				}
			}
			return nil
		}
		w.must(m.Reconfigure(t.Context(), next, core.Tunnels{Apply: observe, Changed: true}))
	})
}

func TestReconfigureChangesNothingIfOneSettingIsInvalid(t *testing.T) {
	t.Parallel()
	withSecret(t, func(t *testing.T, w *world, _ core.Secret) {
		m := w.meshes[0]
		before := m.Settings()
		tunnels := core.Tunnels{Apply: func() error { return errors.New("the tunnels were changed") }}
		for want, s := range map[string]core.Settings{
			"accept":  {Imports: []core.Import{{}}},
			"paths":   {Paths: []core.PathRule{{}}},
			"snat":    {SNAT: []netip.Prefix{{}}},
			"shaping": {Shaping: core.Shaping{Upload: 1}},
			"acl":     {ACL: []string{"permit all"}},
		} {
			s.ACL = append(s.ACL, "deny from any to any")
			w.refuses(m.Reconfigure(t.Context(), s, tunnels), want)
			if got := m.Settings(); !reflect.DeepEqual(got, before) || len(m.Trust().Policy().Local) > 0 {
				t.Errorf("after an invalid %s, the settings are %+v, want %+v", want, got, before)
			}
		}
	})
}
