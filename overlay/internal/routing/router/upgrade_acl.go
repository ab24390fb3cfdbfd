package router

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

// After release 0.5.0, a gateway tells its issuers if it enforces no ACL, and flow offloading counts as that.
// Scripts act on the commands that then fail, so this file warns before the upgrade.

// olderUnenforcedWarning begins the warning of a gateway of 0.3.0 to 0.5.0 that cannot enforce the deny rules of its ACL.
const olderUnenforcedWarning = "the policy of this organisation is NOT enforced here"

// ACLWarnings names the commands that fail after the upgrade, because the gateway does not enforce the ACL.
// The function only reads the host.
func ACLWarnings(g OlderGateway) []string {
	if slices.ContainsFunc(g.Warnings, func(w string) bool { return strings.HasPrefix(w, olderUnenforcedWarning) }) {
		return []string{"the running gateway enforces no ACL; " +
			"if that is still so after the restart, meshd apply fails at the issuers of this organisation; " +
			"before the restart, make sure that meshd.yaml has no keepHost, or correct the cause that meshd status names"}
	}
	offloading, err := fw.FindOffloading(g.Link, g.Attached)
	switch {
	case errors.Is(err, errors.ErrUnsupported): // a host without nftables has no flowtable
		return nil
	case err != nil:
		return []string{fmt.Sprintf("cannot tell whether flow offloading bypasses the ACL: %v", err)}
	case offloading == nil:
		return nil
	}
	return []string{offloading.Cause() + "; offloaded packets bypass the ACL; " +
		"after the restart, meshd health and meshd apply fail for that reason if the ACL denies anything; " + offloading.Fix()}
}
