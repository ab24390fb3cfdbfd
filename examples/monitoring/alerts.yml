# Alert rules for meshd. Test them with: promtool test rules alerts_test.yml
groups:
  - name: meshd
    rules:
      - alert: MeshdDown
        expr: up{job="meshd"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "On that gateway, run: systemctl status meshd"

      - alert: MeshdNotAMember
        expr: meshd_member == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} was revoked or replaced, or has left the mesh"
          description: "It forwards nothing. Stop it, or join it again with a new ticket."

      # A drained gateway is under maintenance, and a former member has its own alert.
      - alert: MeshdUnhealthy
        expr: meshd_healthy == 0 unless meshd_drained == 1 unless meshd_member == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} fails its health check"
          description: "Run there: meshd health"

      # One alert for each failed gateway, however many others report it.
      - alert: MeshdPeerDown
        expr: |
          count by (peer, peer_site, peer_organisation) (
            meshd_peer_up == 0
            unless on (instance, peer, peer_site, peer_organisation) meshd_peer_info{ephemeral="true"}
            unless on (instance, peer, peer_site, peer_organisation) meshd_peer_info{intermittent="true"}
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is unreachable from {{ $value }} of the monitored gateways"
          description: "Run: meshd doctor --to {{ $labels.peer }}"

      - alert: MeshdIsolated
        expr: |
          max without (peer, peer_site, peer_organisation) (
            meshd_peer_up
            unless on (instance, peer, peer_site, peer_organisation) meshd_peer_info{intermittent="true", state!="up"}
          ) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reaches no other gateway"
          description: "Check its uplink, and run there: meshd doctor"

      # The active gateway of a prefix is down, and no standby has taken over.
      - alert: MeshdRouteDown
        expr: meshd_routes{state="down"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has routes through a gateway that is down"
          description: "Run there: meshd routes"

      - alert: MeshdRouteConflict
        expr: meshd_route_conflicts > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} sees a prefix that is granted to two sites"
          description: "Run there: meshd routes"

      - alert: MeshdPacketLoss
        expr: avg_over_time(meshd_peer_loss_ratio[5m]) > 0.05
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Over 5 % loss from {{ $labels.instance }} to {{ $labels.peer }}"
          description: "Compare with other paths to find the uplink that loses packets: meshd matrix"

      - alert: MeshdQueueDelay
        expr: avg_over_time(meshd_queue_delay_seconds[5m]) > 0.1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Packets wait over 100 ms in the send queue of {{ $labels.instance }}"
          description: "Its uplink or its CPU is overloaded. Run there: meshd status"

      # Plain WireGuard peers are left out: phones and laptops are often off.
      - alert: MeshdRouterDown
        expr: meshd_attachment_up{kind="openvpn"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Router {{ $labels.attachment }} at {{ $labels.instance }} is down"
          description: "Its last error is in: meshd status"

      # MeshdUnhealthy reports an overdue renewal a year earlier. Adjust the 10 days if certificateLifetime is below 30 days.
      - alert: MeshdCertificateNotRenewed
        expr: meshd_certificate_remaining_seconds{certificate="gateway"} < 10 * 86400
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 10 days"
          description: "It reaches no issuer. Run there: meshd doctor"

      - alert: MeshdIssuingKeyExpires
        expr: meshd_certificate_remaining_seconds{certificate="ca"} < 90 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The issuing key that certifies {{ $labels.instance }} expires within 90 days"
          description: "Run on an issuer: meshd rotate authority"

      - alert: MeshdSingleIssuer
        expr: min(meshd_issuers) < 2
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Fewer than two gateways renew certificates"
          description: "Run on the issuer: meshd issuer add GATEWAY"

      # A gateway with many addresses announces the first eight, which is no failure.
      - alert: MeshdLimitNearlyReached
        expr: meshd_limit_used{limit!="endpoints"} / meshd_limit_max > 0.8
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of the limit {{ $labels.limit }}"
          description: "docs/reference/metrics.md lists the limits."

      - alert: MeshdWarning
        expr: meshd_warnings > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a warning"
          description: "Its cause and fix are in: meshd status"
