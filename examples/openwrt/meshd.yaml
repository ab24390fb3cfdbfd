# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/meshd.json
# /etc/meshd/meshd.yaml on OpenWrt.

# The default is below /var, which OpenWrt keeps in RAM: the keys would be lost at the next boot.
state: /etc/meshd/state

# The kernel's WireGuard if kmod-wireguard is installed. It has assembly code for the CPUs of routers.
datapath: auto
