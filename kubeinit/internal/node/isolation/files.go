package isolation

import "github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"

// Files and names on a node.
const (
	ConfigFile = "/etc/kubeinit/tenants.json"
	PluginFile = "/opt/cni/bin/" + podnet.TenantPlugin
	Unit       = "kubeinit-tenants.service"
	UnitFile   = "/etc/systemd/system/" + Unit
	// StateDir holds the state of the Table. It is empty after a reboot, when the node has no pods either.
	StateDir = "/run/" + tableName

	tableName = "kubeinit-tenants" // the name of both nftables tables, in the families inet and bridge
)

const header = "# written by kubeinit; changes are overwritten\n"

// PluginScript returns the content of PluginFile. program is the path of kubeinit on the node.
func PluginScript(program string) []byte {
	return []byte("#!/bin/sh\n" + header + "PATH=/usr/sbin:/usr/bin:/sbin:/bin exec " + program + " agent tenants cni\n")
}

// UnitText returns the content of UnitFile. The daemon runs as root, because it reads the kubelet's certificate.
func UnitText(program string) []byte {
	return []byte(header + `[Unit]
Description=Network isolation of tenants
StartLimitIntervalSec=0

[Service]
ExecStart=` + program + ` agent tenants isolate
Restart=always
RestartSec=1s
RuntimeDirectory=` + tableName + `
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
CapabilityBoundingSet=CAP_NET_ADMIN
NoNewPrivileges=yes

[Install]
WantedBy=multi-user.target
`)
}

// CleanScript removes the tables and the state. It must run after the plug-in and the daemon have been removed.
const CleanScript = "for f in inet bridge; do nft delete table $f " + tableName + " 2>/dev/null; done; " +
	"rm -f " + StateDir + "/*; [ ! -d " + StateDir + " ] || rmdir " + StateDir
