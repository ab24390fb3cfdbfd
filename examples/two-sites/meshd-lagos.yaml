# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/meshd.json
# /etc/meshd/meshd.yaml of the second gateway. Its LAN is 192.168.20.0/24. It is behind NAT and needs outbound UDP only.
# As root, with meshd.service in /etc/systemd/system and the ticket from zurich at hand:
#
#   meshd join -
#   systemctl enable --now meshd
#   meshd status

announce:
  - 192.168.20.0/24
accept:
  - 192.168.0.0/16
