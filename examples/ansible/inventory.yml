# One host for each gateway. Its name here is its name in the mesh.
gateways:
  vars:
    mesh_name: planet
    mesh_founder: gw-zurich
    mesh_recovery_file: "{{ inventory_dir }}/recovery-secret.txt" # written once; move it to paper
    # mesh_deb: https://example.org/meshd_amd64.deb               # without it, meshd must be installed
    mesh_policy: |
      allow from site:zurich to any
      allow from any to any icmp
      deny from any to any
  hosts:
    gw-zurich:
      mesh_site: zurich
      mesh_prefixes: [192.168.10.0/24]
      mesh_relay: true
      # mesh_domains: [corp.example] # needs dns.server in the meshd.yaml of this gateway
    gw-lagos:
      mesh_site: lagos
      mesh_prefixes: [192.168.20.0/24]
      mesh_relay: true
      mesh_issuer: true
    gw-lima:
      mesh_site: lima
      mesh_prefixes: [192.168.30.0/24]
