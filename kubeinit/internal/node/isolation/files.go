package isolation

import "github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"

// Files and names on a node.
const (
	ConfigFile = "/etc/kubeinit/tenants.json"
	PluginFile = "/opt/cni/bin/" + podnet.TenantPlugin
	Unit       = "kubeinit-tenants.service"
	UnitFile   = "/etc/systemd/system/" + Unit
	// StateDir is empty after a reboot, as the node is of pods.
	StateDir = "/run/" + tableName

	tableName = "kubeinit-tenants" // nftables, families inet and bridge
)

const header = "# written by kubeinit; changes are overwritten\n"

// PluginScript returns the content of PluginFile. program is the path of kubeinit on the node.
func PluginScript(program string) []byte {
	return []byte("#!/bin/sh\n" + header + "PATH=/usr/sbin:/usr/bin:/sbin:/bin exec " + program + " agent tenants cni\n")
}

// UnitText returns the content of UnitFile. The daemon is root's, to read the kubelet's certificate.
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

// CleanScript removes the tables and the state, when neither plug-in nor daemon is left.
const CleanScript = "for f in inet bridge; do nft delete table $f " + tableName + " 2>/dev/null; done; " +
	"rm -f " + StateDir + "/*; [ ! -d " + StateDir + " ] || rmdir " + StateDir
