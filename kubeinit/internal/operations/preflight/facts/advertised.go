package facts

import (
	"regexp"
	"strings"
)

// interfaceName matches the interface names that are safe to use in the key of a kernel parameter.
var interfaceName = regexp.MustCompile(`^[A-Za-z0-9_.:@-]{1,15}$`)

// AcceptRA returns the kernel parameters with which a host keeps the routes from router advertisements when it starts
// to forward IPv6. A host that forwards ignores the advertisements and loses those routes at once, unless accept_ra is 2
// (Linux, Documentation/networking/ip-sysctl.rst). The mesh applies the same rule on gateways.
func (f *Facts) AcceptRA() map[string]string {
	values := make(map[string]string, len(f.RAInterfaces))
	for _, name := range f.RAInterfaces {
		// In a key that dots separate, a slash stands for a dot in the interface name (sysctl.d(5)).
		values["net.ipv6.conf."+strings.ReplaceAll(name, ".", "/")+".accept_ra"] = "2"
	}
	return values
}
