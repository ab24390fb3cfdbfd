# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/meshd.json
# /etc/meshd/meshd.yaml of the first gateway. Its LAN is 192.168.10.0/24. Peers reach it at 203.0.113.10, UDP port 17946.
# docs/reference/configuration.md has every key. As root, with meshd.service in /etc/systemd/system:
#
#   meshd init --mesh acme --site zurich --prefix 192.168.10.0/24
#   systemctl enable --now meshd
#   meshd ticket --site lagos --prefix 192.168.20.0/24

endpoints:                 # needed only if the public address is not on this host, as behind a port forward
  - 203.0.113.10:17946
announce:                  # default: every prefix that the gateway was granted
  - 192.168.10.0/24
accept:                    # default: every route that another site was granted
  - 192.168.0.0/16
