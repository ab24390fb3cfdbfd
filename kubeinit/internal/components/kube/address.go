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

// advertised matches the address in the API server's manifest.
var advertised = regexp.MustCompile(`(?m)^ *- --advertise-address=(\S+)$`)

// CheckAddresses returns an error if every installed control plane has another address in the inventory than in its manifest.
// No API server can then report that difference. file is the path of the inventory, for the hint.
func CheckAddresses(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, file string) error {
	var names, changes []string
	for _, of := range inv.With(inventory.ControlPlane) {
		h := hosts[of.Name]
		if h == nil {
			return nil
		}
		manifest, err := h.ReadFile(ctx, Dir+"/manifests/kube-apiserver.yaml")
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		match := advertised.FindSubmatch(manifest)
		if match == nil || string(match[1]) == of.NodeIP.String() {
			return nil
		}
		names = append(names, of.Name)
		changes = append(changes, fmt.Sprintf("the control plane %s was installed with the address %s, but the inventory has %s", of.Name, match[1], of.NodeIP))
	}
	if len(names) == 0 {
		return nil
	}
	return cli.Hint(errors.New(strings.Join(changes, "; ")), fmt.Sprintf(
		"kubeinit backup -f %[1]s --out move.age --identity move.key && kubeinit reset -f %[1]s %[2]s --yes --keep-lent && kubeinit restore -f %[1]s --from move.age --identity move.key --yes   # moves the control plane; if the address has not changed, correct nodeIP instead",
		host.Quote(file), strings.Join(names, " ")))
}
