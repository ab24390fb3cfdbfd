package facts

import (
	"regexp"
	"strings"
)

// interfaceName is one that stands for itself in a kernel parameter.
var interfaceName = regexp.MustCompile(`^[A-Za-z0-9_.:@-]{1,15}$`)

// AcceptRA are the kernel parameters that keep the routes that a host learns from router
// advertisements, for a host that is going to forward IPv6. A router does not listen to
// other routers, and what it had learned vanishes at once, unless accept_ra is 2 (Linux,
// Documentation/networking/ip-sysctl.rst). The mesh keeps the same rule on gateways.
func (f *Facts) AcceptRA() map[string]string {
	values := make(map[string]string, len(f.RAInterfaces))
	for _, name := range f.RAInterfaces {
		// sysctl.d(5): after a dot, a slash stands for a dot of the name.
		values["net.ipv6.conf."+strings.ReplaceAll(name, ".", "/")+".accept_ra"] = "2"
	}
	return values
}
