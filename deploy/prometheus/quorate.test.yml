# `promtool test rules quorate.test.yml`
rule_files: [quorate.yml]
evaluation_interval: 10s

tests:
  # The alert fires only if all nodes have lost the primary.
  - interval: 10s
    input_series:
      - {series: 'quorate_cluster_primary_up{cluster="orders",instance="n1"}', values: '0x30'}
      - {series: 'quorate_cluster_primary_up{cluster="orders",instance="n2"}', values: '1x30'}
      - {series: 'quorate_cluster_primary_up{cluster="shop",instance="n1"}', values: '0x30'}
      - {series: 'quorate_cluster_primary_up{cluster="shop",instance="n2"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 20s
        alertname: QuoratePrimaryDown
      - eval_time: 1m
        alertname: QuoratePrimaryDown
        exp_alerts:
          - exp_labels: {cluster: shop, severity: critical}
            exp_annotations:
              summary: No Quorate node can reach the primary of shop
              runbook: docs/operate/on-call.md#writes-are-down

  # A node that is behind, and still reports an older drill, does not make a drill overdue.
  - interval: 10s
    input_series:
      - {series: 'quorate_cluster_drill_age_seconds{cluster="orders",instance="n1"}', values: '1728000x30'}
      - {series: 'quorate_cluster_drill_age_seconds{cluster="shop",instance="n1"}', values: '1728000x30'}
      - {series: 'quorate_cluster_drill_age_seconds{cluster="shop",instance="n2"}', values: '60x30'}
      - {series: 'quorate_cluster_drill_failed{cluster="orders",instance="n1"}', values: '1x30'}
      - {series: 'quorate_cluster_drill_failed{cluster="shop",instance="n1"}', values: '0x30'}
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateDrillOverdue
        exp_alerts:
          - exp_labels: {cluster: orders, severity: warning}
            exp_annotations:
              summary: No drill of orders has passed for 20d 0h 0m 0s
              runbook: docs/operate/drills.md#schedule-drills
      - eval_time: 1m
        alertname: QuorateDrillFailed
        exp_alerts:
          - exp_labels: {cluster: orders, severity: warning}
            exp_annotations:
              summary: The last drill of orders failed
              runbook: docs/operate/drills.md#when-a-drill-fails

  # A problem's alert names the runbook for its code.
  - interval: 10s
    input_series:
      - {series: 'quorate_cluster_problems{cluster="orders",code="NobodyToPromote",severity="critical",instance="n1"}', values: '1x30'}
      - {series: 'quorate_cluster_problems{cluster="orders",code="LaggingReplica",severity="warning",instance="n1"}', values: '2x30'}
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateProblem
        exp_alerts:
          - exp_labels: {cluster: orders, code: NobodyToPromote, severity: critical}
            exp_annotations:
              summary: "orders: NobodyToPromote"
              runbook: quorate explain NobodyToPromote
      - eval_time: 1m
        alertname: QuorateWarning

  # Only `orders` has a fault that all nodes see. `shop` is ready for one node, `billing` is in maintenance, and
  # `stock` depends on one datacenter.
  - interval: 1m
    input_series:
      - {series: 'quorate_cluster_failover_ready{cluster="orders",instance="n1"}', values: '0x300'}
      - {series: 'quorate_cluster_failover_obstacles{cluster="orders",reason="POSSIBLE_DATA_LOSS",severity="warning",instance="n1"}', values: '1x300'}
      - {series: 'quorate_cluster_datacenter_failover_ready{cluster="orders",instance="n1"}', values: '0x300'}
      - {series: 'quorate_cluster_failover_ready{cluster="shop",instance="n1"}', values: '0x300'}
      - {series: 'quorate_cluster_failover_obstacles{cluster="shop",reason="POSSIBLE_DATA_LOSS",severity="warning",instance="n1"}', values: '1x300'}
      - {series: 'quorate_cluster_failover_ready{cluster="shop",instance="n2"}', values: '1x300'}
      - {series: 'quorate_cluster_failover_ready{cluster="billing",instance="n1"}', values: '0x300'}
      - {series: 'quorate_cluster_failover_obstacles{cluster="billing",reason="MAINTENANCE",severity="info",instance="n1"}', values: '1x300'}
      - {series: 'quorate_cluster_failover_ready{cluster="stock",instance="n1"}', values: '1x300'}
      - {series: 'quorate_cluster_datacenter_failover_ready{cluster="stock",instance="n1"}', values: '0x300'}
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateCannotFailOver
        exp_alerts:
          - exp_labels: {cluster: orders, severity: warning}
            exp_annotations:
              summary: The primary of orders would not be replaced if it failed now; `quorate status` says why
              runbook: docs/operate/on-call.md#writes-are-at-risk
      - eval_time: 3h
        alertname: QuorateFailoverSuspended
      - eval_time: 250m
        alertname: QuorateFailoverSuspended
        exp_alerts:
          - exp_labels: {cluster: billing, reason: MAINTENANCE, severity: warning}
            exp_annotations:
              summary: Failovers of billing have been suspended for over four hours (MAINTENANCE)
              runbook: quorate explain CannotFailOver
      - eval_time: 2h
        alertname: QuorateCannotLoseDatacenter
        exp_alerts:
          - exp_labels: {cluster: stock, severity: warning}
            exp_annotations:
              summary: The primary of stock would not be replaced if its datacenter were lost
              runbook: docs/learn/concepts.md#readiness

  # One node has lost the leader, and one certificate is about to expire.
  - interval: 10s
    input_series:
      - {series: 'quorate_node_has_leader{instance="n1"}', values: '0x30'}
      - {series: 'quorate_node_has_leader{instance="n2"}', values: '1x30'}
      - {series: 'quorate_certificate_end_timestamp_seconds{instance="n1",port="node"}', values: '864000x30'}
      - {series: 'quorate_certificate_end_timestamp_seconds{instance="n1",port="client"}', values: '8640000x30'}
    alert_rule_test:
      - eval_time: 2m
        alertname: QuorateNoLeader
      - eval_time: 2m
        alertname: QuorateNodeCutOff
        exp_alerts:
          - exp_labels: {instance: n1, severity: warning}
            exp_annotations: {summary: n1 has no contact with a Raft leader, runbook: "docs/deploy/monitoring.md#alerts-of-nodes"}
      - eval_time: 0s
        alertname: QuorateCertificateEnds
        exp_alerts:
          - exp_labels: {instance: n1, port: node, severity: warning}
            exp_annotations:
              summary: The certificate of the node port of n1 expires in 10d 0h 0m 0s
              runbook: docs/deploy/monitoring.md#alerts-of-nodes

  # The certificates of a proxy and of a server are about to expire.
  - interval: 10s
    input_series:
      - {series: 'quorate_proxy_certificate_end_timestamp_seconds{instance="p1",certificate="client"}', values: '86400'}
      - {series: 'quorate_cluster_certificate_end_timestamp_seconds{instance="n1",cluster="a"}', values: '86400'}
      - {series: 'quorate_cluster_certificate_end_timestamp_seconds{instance="n1",cluster="b"}', values: '8640000'}
    alert_rule_test:
      - eval_time: 0s
        alertname: QuorateProxyCertificateEnds
        exp_alerts:
          - exp_labels: {instance: p1, certificate: client, severity: warning}
            exp_annotations:
              summary: The certificate client of proxy p1 expires in 1d 0h 0m 0s
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 0s
        alertname: QuorateServerCertificateEnds
        exp_alerts:
          - exp_labels: {cluster: a, severity: warning}
            exp_annotations:
              summary: The certificate of a server of a expires in 1d 0h 0m 0s
              runbook: docs/deploy/monitoring.md#alerts-of-nodes

  # The nodes go down one after the other, at two, four and six minutes.
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="n1"}', values: '1 1 0 0 0 0 0 0'}
      - {series: 'up{job="quorate",instance="n2"}', values: '1 1 1 1 0 0 0 0'}
      - {series: 'up{job="quorate",instance="n3"}', values: '1 1 1 1 1 1 0 0'}
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateNoQuorum
      - eval_time: 5m
        alertname: QuorateNoQuorum
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Half of the Quorate nodes or more are down: there is no quorum, so automatic failover is unavailable"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 5m
        alertname: QuorateAllNodesDown
      - eval_time: 7m
        alertname: QuorateAllNodesDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No Quorate node is up: monitoring and automatic failover are unavailable"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes

  # One node is cut off from `orders`. No node sees `shop` take writes, and the replicas of `billing` are blocked.
  - interval: 10s
    input_series:
      - {series: 'quorate_cluster_writes_work{cluster="orders",instance="n1"}', values: 0x20}
      - {series: 'quorate_cluster_writes_work{cluster="orders",instance="n2"}', values: 1x20}
      - {series: 'quorate_cluster_writes_work{cluster="shop",instance="n1"}', values: 0x20}
      - {series: 'quorate_cluster_failover_obstacles{cluster="billing",reason="APPLIERS_BLOCKED",severity="info"}', values: 1x20}
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateWritesDown
        exp_alerts:
          - exp_labels: {cluster: shop, severity: critical}
            exp_annotations:
              summary: No Quorate node sees shop take writes; `quorate status` shows the way out
              runbook: docs/operate/on-call.md#writes-are-down
      - eval_time: 3m
        alertname: QuorateFailoverWouldWait
        exp_alerts:
          - exp_labels: {cluster: billing, severity: warning}
            exp_annotations:
              summary: A failover of billing would wait, because its replicas apply nothing
              runbook: docs/operate/on-call.md#writes-are-at-risk
