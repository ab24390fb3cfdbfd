package podnet

// A firewall reload with "flush ruleset" deletes Table, and the timer needs some seconds to restore it. A node therefore has a
// copy of its filter in a table with the flag owner (Linux 5.12), which a flush skips. Such a table lasts only as long as the
// nft that has loaded it, so Table keeps its own chain for the moments in which FilterService restarts.

// FilterService is the unit that holds the copy of the filter. The caller must start it before the node has a listener.
const FilterService = "kubeinit-filter.service"

const (
	ownedTable      = "kubeinit-filter"
	ownedTableFile  = "/etc/kubeinit/filter.nft"
	ownedScriptFile = "/etc/kubeinit/filter"
)

// FilterFiles returns the files of FilterService, or none for the zero Filter. ownCNI says that the node has this package's
// pod network.
func FilterFiles(f Filter, ownCNI bool) []File {
	if f.IsZero() {
		return nil
	}
	table := header + "table inet " + ownedTable + " {\n\tflags owner\n" + f.chain(ownCNI) + "}\n"
	return []File{
		{ownedTableFile, []byte(table), 0o644},
		{ownedScriptFile, []byte(ownedScript), 0o755},
		{"/etc/systemd/system/" + FilterService, []byte(filterService), 0o644},
	}
}

const ownedScript = `#!/bin/sh
` + header + `# filter hold|await|clear: the filter of the ports outside the mesh, in a table that a flush of the ruleset skips
PATH=/usr/sbin:/usr/bin:/sbin:/bin
file=$(dirname "$0")/filter.nft

case $1 in
hold)
	if nft -c -f "$file" 2>/dev/null; then
		{ echo "include \"$file\""; exec sleep infinity; } | { nft -i; kill 0; }
	else
		echo "filter: this kernel or nft has no owned tables, so a flush of the ruleset opens the ports for some seconds" >&2
		grep -v 'flags owner' "$file" | nft -f - && exec sleep infinity
	fi
	;;
await)
	until nft list table inet ` + ownedTable + ` >/dev/null 2>&1; do sleep 0.1; done
	;;
clear)
	nft delete table inet ` + ownedTable + ` 2>/dev/null || true
	;;
esac
`

const filterService = header + `[Unit]
Description=Close the ports of Kubernetes outside the mesh
Before=kubelet.service
StartLimitIntervalSec=0

[Service]
ExecStart=` + ownedScriptFile + ` hold
ExecStartPost=` + ownedScriptFile + ` await
ExecStopPost=` + ownedScriptFile + ` clear
Restart=always
RestartSec=1s
TimeoutStartSec=30s

[Install]
WantedBy=multi-user.target
`
