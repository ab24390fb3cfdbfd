package meshtypes

import (
	"fmt"
	"net/netip"
	"strings"
)

// GrantError says that a prefix lies outside what the gateway's certificate grants.
type GrantError struct {
	Prefix  netip.Prefix   // what was requested
	Granted []netip.Prefix // what the certificate grants
}

// Error names the prefix and the grants.
func (e *GrantError) Error() string {
	return fmt.Sprintf("prefix %v is not granted to this gateway (granted: %v)", e.Prefix, e.Granted)
}

// OverlapError says that a requested prefix overlaps one that another site holds.
type OverlapError struct {
	Prefix netip.Prefix // what was requested
	Other  netip.Prefix // what it overlaps
	Site   string       // the site that holds Other
}

// Error names both prefixes, and the site that holds Other.
func (e *OverlapError) Error() string {
	return fmt.Sprintf("prefix %v overlaps %v, which site %s holds", e.Prefix, e.Other, e.Site)
}

// SettingsError says that forwarding is off and that this process cannot switch it on, as in most containers.
type SettingsError struct {
	// Settings are the sysctls that the operator has to set outside of the container, as name=value for sysctl(8).
	Settings []string
	// Err is the reason why this process cannot write the settings.
	Err error
}

// Error names all settings.
func (e *SettingsError) Error() string {
	return fmt.Sprintf("forwarding is off, and kernel settings cannot be changed from here; set outside of the container: %s",
		strings.Join(e.Settings, " "))
}

// Unwrap returns Err.
func (e *SettingsError) Unwrap() error { return e.Err }
