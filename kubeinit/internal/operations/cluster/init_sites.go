package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/draft"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// siteRTT is the highest RTT inside a site: that of about 500 km of fibre.
const siteRTT = 5 * time.Millisecond

// findSites returns the number of each machine's site, in the order of logins. The first machine without a site begins the
// next site, and the machines within siteRTT of that machine join the site. The number of probes therefore grows with the
// number of sites, and not with the number of all pairs.
func findSites(ctx context.Context, logins *inventory.Inventory, hosts map[string]host.Host, warn func(string)) []int {
	var mu sync.Mutex // guards sites
	sites := map[string]int{}
	left := logins // the machines that have no site yet
	for site := 1; len(left.Hosts) > 0 && ctx.Err() == nil; site++ {
		first := left.Hosts[0]
		sites[first.Name] = site
		left = withoutHosts(left, []string{first.Name})
		unknown := map[string]error{}
		eachHost(left, parallelInspections, func(h *inventory.Host) error {
			rtt, err := measureRTT(ctx, hosts[h.Name], first.SSH)
			if err != nil { // a NAT or a firewall may block only that direction
				rtt, err = measureRTT(ctx, hosts[first.Name], h.SSH)
			}
			mu.Lock()
			defer mu.Unlock()
			if err == nil && rtt <= siteRTT {
				sites[h.Name] = site
			}
			return err
		}, unknown)
		if len(unknown) > 0 && ctx.Err() == nil {
			others := strings.Join(slices.Sorted(maps.Keys(unknown)), ", ")
			warn(fmt.Sprintf("the RTT between %s and %s is unknown, so they are in different sites", first.Name, others) +
				"; correct the sites in the inventory, or let ping or SSH pass between the machines")
		}
		left = withoutHosts(left, slices.Collect(maps.Keys(sites)))
	}
	numbers := make([]int, len(logins.Hosts))
	for i, h := range logins.Hosts {
		numbers[i] = sites[h.Name]
	}
	return numbers
}

// rttScript prints RTTs to the address $1, in milliseconds. Many clouds drop ICMP, so it falls back to TCP handshakes with the
// port $2. The times of bash are in seconds with three decimals.
const rttScript = `ping -n -c 3 -i 0.2 -w 2 -- "$1" 2>/dev/null | sed -n 's/.* time=\([0-9.]*\) ms.*/\1/p' | grep . && exit
for i in 1 2 3; do
	took=$(timeout 2 bash -c 'TIMEFORMAT=%3R; time : <>"/dev/tcp/$0/$1"' "$1" "$2" 2>&1) || exit
	echo "$took" | tr -d .
done`

// measureRTT returns the least of three RTTs from a machine to the SSH address of another machine.
func measureRTT(ctx context.Context, from host.Host, to inventory.SSH) (time.Duration, error) {
	if draft.IsAlias(to.Address) {
		return 0, fmt.Errorf("only the workstation may know the name %s", to.Address)
	}
	out, err := from.Run(ctx, host.Command{Args: []string{"sh", "-c", rttScript, "kubeinit-rtt", to.Address, strconv.Itoa(int(to.Port))}})
	var rtts []time.Duration
	for field := range strings.FieldsSeq(out.Stdout) {
		if rtt, err := time.ParseDuration(field + "ms"); err == nil {
			rtts = append(rtts, rtt)
		}
	}
	if len(rtts) == 0 {
		return 0, cmp.Or(err, fmt.Errorf("%s: no RTT to %s", from.Name(), to.Address))
	}
	return slices.Min(rtts), nil
}
