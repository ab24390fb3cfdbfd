# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/meshd.json
# /etc/meshd/meshd.yaml of the preferred gateway of a site with two. docs/keepalived.md describes the failover.
# Each gateway joins with its own ticket for the same site and prefix:
#
#   meshd ticket --site lagos --gateway gw-lagos-a --prefix 192.168.2.0/24
#   meshd ticket --site lagos --gateway gw-lagos-b --prefix 192.168.2.0/24

announce:
  - prefix: 192.168.2.0/24
    priority: 10           # of the gateways that are up, the one with the lowest value is active
