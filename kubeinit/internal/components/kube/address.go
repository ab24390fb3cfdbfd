package kube

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// advertiseAddressFlag matches the address in the API server's manifest.
var advertiseAddressFlag = regexp.MustCompile(`(?m)^ *- --advertise-address=(\S+)$`)

// CheckAddresses returns an error if every installed control plane has another address in the inventory than in its manifest.
// No API server can then report that difference. The result is nil if a control plane is not connected, or if its address
// cannot be read. file is the path of the inventory, for the hint.
func CheckAddresses(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, file string) error {
	var names, changes []string
	for _, entry := range inv.With(inventory.ControlPlane) {
		h := hosts[entry.Name]
		if h == nil {
			return nil
		}
		manifest, err := h.ReadFile(ctx, Dir+"/manifests/kube-apiserver.yaml")
		if errors.Is(err, fs.ErrNotExist) {
			continue // this control plane is not installed
		}
		match := advertiseAddressFlag.FindSubmatch(manifest) // nil after any other read error
		if match == nil || string(match[1]) == entry.NodeIP.String() {
			return nil
		}
		names = append(names, entry.Name)
		changes = append(changes, fmt.Sprintf("the control plane %s was installed with the address %s, but the inventory has %s",
			entry.Name, match[1], entry.NodeIP))
	}
	if len(names) == 0 {
		return nil
	}
	return cli.Hint(errors.New(strings.Join(changes, "; ")), fmt.Sprintf(
		"kubeinit backup -f %[1]s --out move.age --identity move.key && kubeinit reset -f %[1]s %[2]s --yes --keep-lent && kubeinit restore -f %[1]s --from move.age --identity move.key --yes   # moves the control plane; if the address has not changed, correct nodeIP instead",
		host.Quote(file), strings.Join(names, " ")))
}
