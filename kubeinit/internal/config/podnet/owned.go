package podnet

import (
	"fmt"
	"strings"
)

// A firewall reload with "flush ruleset" deletes Table, and the timer needs some seconds to restore it. Rules that must never
// be missing are therefore in a table with the flag owner (Linux 5.12), which a flush skips. Such a table lasts only as long as
// the nft that has loaded it, so each has a unit that holds it.

// FilterService is the unit that holds a copy of the filter. The caller must start it before the node has a listener.
// Table keeps its own chain for the moments in which the unit restarts.
const FilterService = "kubeinit-filter.service"

// FilterFiles returns the files of FilterService, or none for the zero Filter. ownCNI says that the node has this package's
// pod network.
func FilterFiles(f Filter, ownCNI bool) []File {
	if f.IsZero() {
		return nil
	}
	return ownedFiles(FilterService, "Close the ports of Kubernetes outside the mesh", f.chain(ownCNI))
}

// PolicyService is the unit that sends the first packet of every connection of a node's pods to the NetworkPolicy engine.
//
// The engine's own rules are missing after a boot, a flush and its own shutdown, and do not know a pod that starts while the
// engine is down. The rules of this unit hold in all these cases. The kernel drops the packets of a queue that no program
// reads, so the pods get no new connections without the engine.
const PolicyService = "kubeinit-policies.service"

// PolicyQueue is the number of the netfilter queue that the engine must read.
const PolicyQueue = 98

// PolicyFiles returns the files of PolicyService. The chain runs after destination NAT, so that the engine sees the pod behind
// a Service, and after the filter. What the node itself sends, such as the kubelet's probes, does not pass that hook.
//
// A flow without replies stays in the state new. The engine gives the label 28 to each flow that it has admitted. Its source calls
// that label 100, because it counts the bytes from the other end (generateLabelMask in v1.1.1).
func PolicyFiles() []File {
	const chain = `	chain pods {
		type filter hook prerouting priority -85; policy accept;
		ct label 28 accept
		ct state new iifname %[1]q queue num %[2]d
		ct state new fib daddr oifname %[1]q queue num %[2]d
	}
`
	return ownedFiles(PolicyService, "Send the new connections of pods to the NetworkPolicy engine", fmt.Sprintf(chain, Bridge, PolicyQueue))
}

// ownedFiles returns the files of a unit that holds an owned table with the unit's name. The unit file is last.
func ownedFiles(unit, description, chain string) []File {
	table := strings.TrimSuffix(unit, ".service")
	name := strings.TrimPrefix(table, "kubeinit-")
	script := "/etc/kubeinit/" + name
	r := strings.NewReplacer("NAME", name, "TABLE", table, "SCRIPT", script, "DESCRIPTION", description)
	return []File{
		{script + ".nft", []byte(header + "table inet " + table + " {\n\tflags owner\n" + chain + "}\n"), 0o644},
		{script, []byte(r.Replace(ownedScript)), 0o755},
		{"/etc/systemd/system/" + unit, []byte(r.Replace(ownedService)), 0o644},
	}
}

const ownedScript = `#!/bin/sh
` + header + `# NAME hold|await|clear: the table TABLE, which a flush of the ruleset skips
PATH=/usr/sbin:/usr/bin:/sbin:/bin
file=$(dirname "$0")/NAME.nft

case $1 in
hold)
	if nft -c -f "$file" 2>/dev/null; then
		{ echo "include \"$file\""; exec sleep infinity; } | { nft -i; kill 0; }
	else
		echo "NAME: this kernel or nft has no owned tables, so a flush of the ruleset deletes the table" >&2
		grep -v 'flags owner' "$file" | nft -f - && exec sleep infinity
	fi
	;;
await)
	until nft list table inet TABLE >/dev/null 2>&1; do sleep 0.1; done
	;;
clear)
	nft delete table inet TABLE 2>/dev/null || true
	;;
esac
`

const ownedService = header + `[Unit]
Description=DESCRIPTION
Before=kubelet.service
StartLimitIntervalSec=0

[Service]
ExecStart=SCRIPT hold
ExecStartPost=SCRIPT await
ExecStopPost=SCRIPT clear
Restart=always
RestartSec=1s
TimeoutStartSec=30s

[Install]
WantedBy=multi-user.target
`
