# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/organisation.json
organisation: acme
issuers: [gw-zurich, gw-lagos]
default: deny
acl: |
  allow from site:zurich to any
  allow from any to any icmp
  deny from any to any
sites:
  - name: zurich
    gateways:
      - {name: gw-zurich, prefixes: [192.168.10.0/24], relay: true}
  - name: lagos
    gateways:
      - {name: gw-lagos, prefixes: [192.168.20.0/24], relay: true}
  - name: lima
    gateways:
      - {name: gw-lima, prefixes: [192.168.30.0/24]}
