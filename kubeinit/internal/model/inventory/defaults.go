package inventory

import (
	"cmp"
	"net/netip"
)

// MinMinor and MaxMinor are the oldest and the newest minor version of Kubernetes 1 that kubeinit knows.
// A newer version gets a warning.
const (
	MinMinor = 34
	MaxMinor = 38
)

// These are the defaults of keys that the file omits.
const (
	DefaultVersion   = "1.37"
	DefaultDNSDomain = "cluster.local" // kubeadm's
	DefaultSSHPort   = 22
	DefaultUser      = "root"
	DefaultTunnel    = "vtun0" // the first OpenVPN interface of VyOS
)

// DefaultServiceSubnet is a part of kubeadm's default range, and has room for 65 thousand services.
func DefaultServiceSubnet() netip.Prefix { return netip.MustParsePrefix("10.96.0.0/16") }

// fillDefaults sets the values that the file omits.
func fillDefaults(inv *Inventory) {
	c := &inv.Cluster
	c.Version = cmp.Or(c.Version, DefaultVersion)
	c.Endpoint = cmp.Or(c.Endpoint, EndpointProxy)
	c.DNSDomain = cmp.Or(c.DNSDomain, DefaultDNSDomain)
	c.Source = cmp.Or(c.Source, SourcePreinstalled)
	c.Containerd.Mode = cmp.Or(c.Containerd.Mode, ContainerdManaged)
	c.CNI.Mode = cmp.Or(c.CNI.Mode, CNIRoutes)
	c.KubeProxy.Mode = cmp.Or(c.KubeProxy.Mode, KubeProxyNFTables)
	if !c.ServiceSubnet.IsValid() {
		c.ServiceSubnet = DefaultServiceSubnet()
	}
	for n := range inv.Sites {
		s := &inv.Sites[n]
		s.Region, s.Zone = cmp.Or(s.Region, s.Name), cmp.Or(s.Zone, s.Name)
		s.Mesh = cmp.Or(s.Mesh, MeshMeshd)
		if s.Mesh == MeshOpenVPN {
			s.Router.Interface = cmp.Or(s.Router.Interface, DefaultTunnel)
		}
	}
	inv.fillMembers()
	inv.fillPodSupernet()
	for n := range inv.Hosts {
		h := &inv.Hosts[n]
		if h.SSH.Address == "" && h.NodeIP.IsValid() {
			h.SSH.Address = h.NodeIP.String()
		}
		h.SSH.PortOmitted, h.SSH.UserOmitted = h.SSH.Port == 0, h.SSH.User == ""
		h.SSH.Port = cmp.Or(h.SSH.Port, DefaultSSHPort)
		h.SSH.User = cmp.Or(h.SSH.User, DefaultUser)
	}
}
