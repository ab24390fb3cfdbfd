# Each test is healthy for 30 minutes, without an alert, and then fails.
rule_files:
  - alerts.yml

tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="meshd",instance="gw-a"}', values: 1+0x29 0+0x30}
    alert_rule_test:
      - {alertname: MeshdDown, eval_time: 29m}
      - alertname: MeshdDown
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a, job: meshd}
            exp_annotations:
              summary: "Prometheus cannot scrape gw-a"
              description: "On that gateway, run: systemctl status meshd"

  - interval: 1m
    input_series:
      - {series: 'meshd_member{instance="gw-a"}', values: 1+0x29 0+0x30}
    alert_rule_test:
      - {alertname: MeshdNotAMember, eval_time: 29m}
      - alertname: MeshdNotAMember
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a}
            exp_annotations:
              summary: "gw-a was revoked or replaced, or has left the mesh"
              description: "It forwards nothing. Stop it, or join it again with a new ticket."

  - interval: 1m
    input_series:
      - {series: 'meshd_healthy{instance="gw-a"}', values: 1+0x29 0+0x30}
      - {series: 'meshd_healthy{instance="gw-drained"}', values: 0+0x60}
      - {series: 'meshd_drained{instance="gw-drained"}', values: 1+0x60}
      - {series: 'meshd_healthy{instance="gw-revoked"}', values: 0+0x60}
      - {series: 'meshd_member{instance="gw-revoked"}', values: 0+0x60}
    alert_rule_test:
      - {alertname: MeshdUnhealthy, eval_time: 29m}
      - alertname: MeshdUnhealthy
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a}
            exp_annotations:
              summary: "gw-a fails its health check"
              description: "Run there: meshd health"

  - interval: 1m
    input_series:
      - {series: 'meshd_peer_up{instance="gw-a",peer="gw-b",peer_site="b"}', values: 1+0x29 0+0x30}
      - {series: 'meshd_peer_up{instance="gw-c",peer="gw-b",peer_site="b"}', values: 1+0x29 0+0x30}
      - {series: 'meshd_peer_up{instance="gw-a",peer="job-1"}', values: 0+0x29 0+0x30}
      - {series: 'meshd_peer_info{instance="gw-a",peer="job-1",ephemeral="true"}', values: 1+0x29 1+0x30}
      - {series: 'meshd_peer_up{instance="gw-a",peer="laptop"}', values: 0+0x60}
      - {series: 'meshd_peer_info{instance="gw-a",peer="laptop",intermittent="true",state="unreachable"}', values: 1+0x60}
    alert_rule_test:
      - {alertname: MeshdPeerDown, eval_time: 29m}
      - alertname: MeshdPeerDown
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, peer: gw-b, peer_site: b}
            exp_annotations:
              summary: "gw-b is unreachable from 2 of the monitored gateways"
              description: "Run: meshd doctor --to gw-b"

  - interval: 1m
    input_series:
      - {series: 'meshd_peer_up{instance="gw-a",peer="gw-b",peer_site="b"}', values: 1+0x29 0+0x30}
      - {series: 'meshd_peer_up{instance="gw-a",peer="gw-c"}', values: 0+0x29 0+0x30}
      - {series: 'meshd_peer_up{instance="hub",peer="laptop"}', values: 0+0x60}
      - {series: 'meshd_peer_info{instance="hub",peer="laptop",intermittent="true",state="unreachable"}', values: 1+0x60}
    alert_rule_test:
      - {alertname: MeshdIsolated, eval_time: 29m}
      - alertname: MeshdIsolated
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a}
            exp_annotations:
              summary: "gw-a reaches no other gateway"
              description: "Check its uplink, and run there: meshd doctor"

  - interval: 1m
    input_series:
      - {series: 'meshd_routes{instance="gw-a",state="down"}', values: 0+0x29 1+0x30}
      - {series: 'meshd_routes{instance="gw-a",state="up"}', values: 3+0x29 2+0x30}
    alert_rule_test:
      - {alertname: MeshdRouteDown, eval_time: 29m}
      - alertname: MeshdRouteDown
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a, state: down}
            exp_annotations:
              summary: "gw-a has routes through a gateway that is down"
              description: "Run there: meshd routes"

  - interval: 1m
    input_series:
      - {series: 'meshd_route_conflicts{instance="gw-a"}', values: 0+0x29 1+0x30}
    alert_rule_test:
      - {alertname: MeshdRouteConflict, eval_time: 29m}
      - alertname: MeshdRouteConflict
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: gw-a}
            exp_annotations:
              summary: "gw-a sees a prefix that is granted to two sites"
              description: "Run there: meshd routes"

  - interval: 1m
    input_series:
      - {series: 'meshd_peer_loss_ratio{instance="gw-a",peer="gw-b",peer_site="b"}', values: 0.01+0x29 0.2+0x30}
    alert_rule_test:
      - {alertname: MeshdPacketLoss, eval_time: 29m}
      - alertname: MeshdPacketLoss
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: gw-a, peer: gw-b, peer_site: b}
            exp_annotations:
              summary: "Over 5 % loss from gw-a to gw-b"
              description: "Compare with other paths to find the uplink that loses packets: meshd matrix"

  - interval: 1m
    input_series:
      - {series: 'meshd_queue_delay_seconds{instance="gw-a"}', values: 0.005+0x29 0.3+0x30}
    alert_rule_test:
      - {alertname: MeshdQueueDelay, eval_time: 29m}
      - alertname: MeshdQueueDelay
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: gw-a}
            exp_annotations:
              summary: "Packets wait over 100 ms in the send queue of gw-a"
              description: "Its uplink or its CPU is overloaded. Run there: meshd status"

  - interval: 1m
    input_series:
      - {series: 'meshd_attachment_up{instance="gw-a",attachment="r30",kind="openvpn"}', values: 1+0x29 0+0x30}
      - {series: 'meshd_attachment_up{instance="gw-a",attachment="phone",kind="wireguard"}', values: 0+0x29 0+0x30}
    alert_rule_test:
      - {alertname: MeshdRouterDown, eval_time: 29m}
      - alertname: MeshdRouterDown
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a, attachment: r30, kind: openvpn}
            exp_annotations:
              summary: "Router r30 at gw-a is down"
              description: "Its last error is in: meshd status"

  - interval: 1m
    input_series:
      - {series: 'meshd_certificate_remaining_seconds{instance="gw-a",certificate="gateway"}', values: 1296000+0x29 777600+0x30}
    alert_rule_test:
      - {alertname: MeshdCertificateNotRenewed, eval_time: 29m}
      - alertname: MeshdCertificateNotRenewed
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: critical, instance: gw-a, certificate: gateway}
            exp_annotations:
              summary: "The certificate of gw-a expires within 10 days"
              description: "It reaches no issuer. Run there: meshd doctor"

  - interval: 1m
    input_series:
      - {series: 'meshd_certificate_remaining_seconds{instance="gw-a",certificate="ca"}', values: 8640000+0x29 6912000+0x30}
    alert_rule_test:
      - {alertname: MeshdIssuingKeyExpires, eval_time: 29m}
      - alertname: MeshdIssuingKeyExpires
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: gw-a, certificate: ca}
            exp_annotations:
              summary: "The issuing key that certifies gw-a expires within 90 days"
              description: "Run on an issuer: meshd rotate authority"

  - interval: 1m
    input_series:
      - {series: 'meshd_issuers{instance="gw-a"}', values: 2+0x29 1+0x30}
    alert_rule_test:
      - {alertname: MeshdSingleIssuer, eval_time: 29m}
      - alertname: MeshdSingleIssuer
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: "Fewer than two gateways renew certificates"
              description: "Run on the issuer: meshd issuer add GATEWAY"

  - interval: 1m
    input_series:
      - {series: 'meshd_limit_used{instance="gw-a",limit="acl_rules"}', values: 1500+0x29 1700+0x30}
      - {series: 'meshd_limit_max{instance="gw-a",limit="acl_rules"}', values: 2000+0x29 2000+0x30}
      - {series: 'meshd_limit_used{instance="gw-a",limit="endpoints"}', values: 8+0x29 8+0x30}
      - {series: 'meshd_limit_max{instance="gw-a",limit="endpoints"}', values: 8+0x29 8+0x30}
    alert_rule_test:
      - {alertname: MeshdLimitNearlyReached, eval_time: 29m}
      - alertname: MeshdLimitNearlyReached
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: gw-a, limit: acl_rules}
            exp_annotations:
              summary: "gw-a uses over 80 % of the limit acl_rules"
              description: "docs/reference/metrics.md lists the limits."

  - interval: 1m
    input_series:
      - {series: 'meshd_warnings{instance="gw-a"}', values: 0+0x29 1+0x30}
    alert_rule_test:
      - {alertname: MeshdWarning, eval_time: 29m}
      - alertname: MeshdWarning
        eval_time: 55m
        exp_alerts:
          - exp_labels: {severity: warning, instance: gw-a}
            exp_annotations:
              summary: "gw-a has a warning"
              description: "Its cause and fix are in: meshd status"
