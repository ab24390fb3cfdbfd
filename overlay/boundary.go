package overlay

import (
	"errors"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/records/wire"
)

// checkBoundary validates the settings that say what other gateways may do here.
func (c Config) checkBoundary() error {
	var errs []error
	for _, site := range c.TrustEphemeral {
		for _, name := range strings.SplitN(site, "/", 2) {
			if err := wire.CheckName(name); err != nil {
				errs = append(errs, fmt.Errorf("trust ephemeral %q: %w; want SITE or ORGANISATION/SITE", site, err))
			}
		}
	}
	return errors.Join(errs...)
}
