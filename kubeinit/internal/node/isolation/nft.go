package isolation

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"strings"
)

// NFT implements Kernel for the network namespace of this process, with the program nft.
type NFT struct{}

// Load implements Kernel.
func (NFT) Load(ctx context.Context, rules string) error {
	cmd := exec.CommandContext(ctx, "nft", "-f", "-")
	cmd.Stdin = strings.NewReader(rules)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("load the nftables tables %s: %w: %.500s", tableName, err, out)
	}
	return nil
}

// Filters implements Kernel. The base chains of both tables have a goto rule only while the rules for pods are loaded.
func (NFT) Filters(ctx context.Context) bool {
	for family, chain := range map[string]string{"inet": "forward", "bridge": "prerouting"} {
		out, err := exec.CommandContext(ctx, "nft", "list", "chain", family, tableName, chain).Output()
		if err != nil || !strings.Contains(string(out), " goto ") {
			return false
		}
	}
	return true
}

// Links implements Kernel.
func (NFT) Links() ([]netip.Prefix, error) {
	all, err := net.InterfaceAddrs()
	var links []netip.Prefix
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil && p.Addr().IsGlobalUnicast() {
			links = append(links, p)
		}
	}
	return links, err
}
