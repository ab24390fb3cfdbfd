# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/meshd.json
# /etc/meshd/meshd.yaml of the standby gateway.

announce:
  - prefix: 192.168.2.0/24
    priority: 20
