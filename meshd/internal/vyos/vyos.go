// Package vyos handles the configuration language of VyOS routers: it prints
// the commands for the router's end of an attachment, and reads a router's
// commands back into attachments. The import translates the router's settings
// into options of OpenVPN. Package tunnelconf interprets the options of a
// site-to-site tunnel, and package serverconf those of a server.
//
// What each version makes of its commands is said where it matters. Versions
// are 1.2 (OpenVPN 2.3 or 2.4), 1.3 (2.5), 1.4 (2.6) and 1.5 (2.6, and 2.7
// since September 2026).
package vyos

import (
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
)

// Version is a release line of VyOS. The zero value is none.
type Version uint8

// The release lines.
const (
	V12 Version = iota + 1 // crux
	V13                    // equuleus
	V14                    // sagitta
	V15                    // circinus, and the rolling releases before it
)

// ParseVersion reads 1.2, 1.3, 1.4 or 1.5; a third number is ignored.
func ParseVersion(s string) (Version, error) {
	for v := V12; v <= V15; v++ {
		if s == v.String() || strings.HasPrefix(s, v.String()+".") {
			return v, nil
		}
	}
	return 0, fmt.Errorf("vyos version %q; want 1.2, 1.3, 1.4 or 1.5", s)
}

// String is the number, such as 1.4.
func (v Version) String() string { return fmt.Sprintf("1.%d", v+1) }

// hasPKI reports whether keys are in the configuration itself (pki …), and
// not in files that it names.
func (v Version) hasPKI() bool { return v >= V14 }

// refusal says why no commands of a router can do what an attachment asks for. An empty name means all attachments.
func refusal(attachment, problem, fix string) inputerr.Error {
	return inputerr.Error{Field: attachment, Problem: problem, Fix: fix}
}
