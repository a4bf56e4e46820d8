# `promtool test rules target-labels.test.yml`
rule_files: [quorate.yml]
evaluation_interval: 1m

tests:
  # The targets have the label `cluster`. Each of two Kubernetes clusters has a group, and both have an `orders`.
  # Everything is wrong with the one in `eu`, and nothing with its neighbour or its namesake.
  - interval: 1m
    input_series:
      - {series: 'quorate_cluster_writes_work{cluster="eu",exported_cluster="orders"}', values: 0x300}
      - {series: 'quorate_cluster_writes_work{cluster="eu",exported_cluster="billing"}', values: 1x300}
      - {series: 'quorate_cluster_writes_work{cluster="us",exported_cluster="orders"}', values: 1x300}
      - {series: 'quorate_cluster_primary_up{cluster="eu",exported_cluster="orders"}', values: 0x300}
      - {series: 'quorate_cluster_primary_up{cluster="eu",exported_cluster="billing"}', values: 1x300}
      - {series: 'quorate_cluster_primary_up{cluster="us",exported_cluster="orders"}', values: 1x300}
      - {series: 'quorate_cluster_failover_ready{cluster="eu",exported_cluster="orders"}', values: 0x300}
      - {series: 'quorate_cluster_failover_ready{cluster="eu",exported_cluster="billing"}', values: 1x300}
      - {series: 'quorate_cluster_failover_ready{cluster="us",exported_cluster="orders"}', values: 1x300}
      - {series: 'quorate_cluster_recoveries_enabled{cluster="eu",exported_cluster="orders"}', values: 0x300}
      - {series: 'quorate_cluster_recoveries_enabled{cluster="eu",exported_cluster="billing"}', values: 1x300}
      - {series: 'quorate_cluster_recoveries_enabled{cluster="us",exported_cluster="orders"}', values: 1x300}
      - {series: 'quorate_cluster_drill_age_seconds{cluster="eu",exported_cluster="orders"}', values: 1728000x300}
      - {series: 'quorate_cluster_drill_age_seconds{cluster="eu",exported_cluster="billing"}', values: 60x300}
      - {series: 'quorate_cluster_drill_age_seconds{cluster="us",exported_cluster="orders"}', values: 60x300}
      - {series: 'quorate_cluster_certificate_end_timestamp_seconds{cluster="eu",exported_cluster="orders"}', values: 86400x300}
      - {series: 'quorate_cluster_certificate_end_timestamp_seconds{cluster="eu",exported_cluster="billing"}', values: 8640000x300}
      - {series: 'quorate_cluster_certificate_end_timestamp_seconds{cluster="us",exported_cluster="orders"}', values: 8640000x300}
      - {series: 'quorate_cluster_blocked{cluster="eu",exported_cluster="orders"}', values: 1x300}
      - {series: 'quorate_cluster_drill_failed{cluster="eu",exported_cluster="orders"}', values: 1x300}
      - {series: 'quorate_cluster_problems{cluster="eu",exported_cluster="orders",code="NobodyToPromote",severity="critical"}', values: 1x300}
      - {series: 'quorate_cluster_problems{cluster="eu",exported_cluster="orders",code="LaggingReplica",severity="warning"}', values: 1x300}
      - {series: 'quorate_cluster_failover_obstacles{cluster="eu",exported_cluster="orders",reason="APPLIERS_BLOCKED",severity="warning"}', values: 1x300}
      - {series: 'quorate_cluster_failover_obstacles{cluster="eu",exported_cluster="orders",reason="DOWNTIME",severity="info"}', values: 1x300}
      # These depend on one datacenter, which matters only where a failover is possible at all.
      - {series: 'quorate_cluster_datacenter_failover_ready{cluster="eu",exported_cluster="orders"}', values: 0x300}
      - {series: 'quorate_cluster_datacenter_failover_ready{cluster="us",exported_cluster="orders"}', values: 0x300}
    alert_rule_test:
      - eval_time: 3m
        alertname: QuorateWritesDown
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: critical}
            exp_annotations:
              summary: "No Quorate node sees orders in eu take writes; `quorate status` shows the way out"
              runbook: docs/operate/on-call.md#writes-are-down
      - eval_time: 3m
        alertname: QuoratePrimaryDown
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: critical}
            exp_annotations:
              summary: "No Quorate node can reach the primary of orders in eu"
              runbook: docs/operate/on-call.md#writes-are-down
      - eval_time: 3m
        alertname: QuorateCannotFailOver
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "The primary of orders in eu would not be replaced if it failed now; `quorate status` says why"
              runbook: docs/operate/on-call.md#writes-are-at-risk
      - eval_time: 3m
        alertname: QuorateFailoverWouldWait
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "A failover of orders in eu would wait, because its replicas apply nothing"
              runbook: docs/operate/on-call.md#writes-are-at-risk
      - eval_time: 3m
        alertname: QuorateFailedOver
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "orders in eu has failed over; further failovers are blocked until the cooldown expires or the recovery is acknowledged"
              runbook: docs/operate/on-call.md#after-a-failover
      - eval_time: 3m
        alertname: QuorateDrillFailed
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "The last drill of orders in eu failed"
              runbook: docs/operate/drills.md#when-a-drill-fails
      - eval_time: 3m
        alertname: QuorateProblem
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, code: NobodyToPromote, severity: critical}
            exp_annotations:
              summary: "orders in eu: NobodyToPromote"
              runbook: quorate explain NobodyToPromote
      - eval_time: 20m
        alertname: QuorateWarning
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, code: LaggingReplica, severity: warning}
            exp_annotations:
              summary: "orders in eu: LaggingReplica"
              runbook: quorate explain LaggingReplica
      - eval_time: 250m
        alertname: QuorateFailoverSuspended
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, reason: DOWNTIME, severity: warning}
            exp_annotations:
              summary: "Failovers of orders in eu have been suspended for over four hours (DOWNTIME)"
              runbook: quorate explain CannotFailOver
      - eval_time: 2h
        alertname: QuorateCannotLoseDatacenter
        exp_alerts:
          - exp_labels: {cluster: us, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "The primary of orders in us would not be replaced if its datacenter were lost"
              runbook: docs/learn/concepts.md#readiness
      - eval_time: 2h
        alertname: QuorateRecoveriesOff
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "Automatic recoveries of orders in eu have been disabled for over an hour"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 0s
        alertname: QuorateDrillOverdue
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "No drill of orders in eu has passed for 20d 0h 0m 0s"
              runbook: docs/operate/drills.md#schedule-drills
      - eval_time: 0s
        alertname: QuorateServerCertificateEnds
        exp_alerts:
          - exp_labels: {cluster: eu, exported_cluster: orders, severity: warning}
            exp_annotations:
              summary: "The certificate of a server of orders in eu expires in 1d 0h 0m 0s"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes

  # The healthy group in `us` hides nothing of the groups in `eu` and `asia`.
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate",cluster="eu",instance="eu1"}', values: 1x70}
      - {series: 'up{job="quorate",cluster="eu",instance="eu2"}', values: 0x70}
      - {series: 'up{job="quorate",cluster="eu",instance="eu3"}', values: 0x70}
      - {series: 'up{job="quorate",cluster="asia",instance="asia1"}', values: 0x70}
      - {series: 'up{job="quorate",cluster="us",instance="us1"}', values: 1x70}
      - {series: 'up{job="quorate",cluster="us",instance="us2"}', values: 1x70}
      - {series: 'up{job="quorate",cluster="us",instance="us3"}', values: 1x70}
      - {series: 'up{job="quorate",cluster="us",instance="us4"}', values: 1x70}
      - {series: 'up{job="quorate",cluster="us",instance="us5"}', values: 1x70}
      - {series: 'quorate_node_has_leader{cluster="eu"}', values: 0x70}
      - {series: 'quorate_node_has_leader{cluster="us"}', values: 1x70}
      - {series: 'quorate_recoveries_enabled{cluster="eu"}', values: 0x70}
      - {series: 'quorate_recoveries_enabled{cluster="us"}', values: 1x70}
    alert_rule_test:
      - eval_time: 1m
        alertname: QuorateNoQuorum
        exp_alerts:
          - exp_labels: {cluster: eu, severity: critical}
            exp_annotations:
              summary: "Half of the Quorate nodes or more in eu are down: there is no quorum, so automatic failover is unavailable"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 1m
        alertname: QuorateAllNodesDown
        exp_alerts:
          - exp_labels: {cluster: asia, severity: critical}
            exp_annotations:
              summary: "No Quorate node in asia is up: monitoring and automatic failover are unavailable"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 1m
        alertname: QuorateNoLeader
        exp_alerts:
          - exp_labels: {cluster: eu, severity: critical}
            exp_annotations:
              summary: "The Quorate nodes in eu have no Raft leader: automatic failover is unavailable"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 65m
        alertname: QuorateRecoveriesOff
        exp_alerts:
          - exp_labels: {cluster: eu, severity: warning}
            exp_annotations:
              summary: "Automatic recoveries of eu have been disabled for over an hour"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes

  # The targets also have the other labels that the rules read. Prometheus knows no node.
  - interval: 1m
    input_series:
      - {series: 'quorate_cluster_problems{cluster="a",code="x",exported_code="NobodyToPromote",severity="warning",exported_severity="critical"}', values: 1x300}
      - {series: 'quorate_cluster_problems{cluster="b",code="x",exported_code="LaggingReplica",severity="critical",exported_severity="warning"}', values: 1x300}
      - {series: 'quorate_cluster_failover_ready{cluster="a"}', values: 0x300}
      - {series: 'quorate_cluster_failover_ready{cluster="b"}', values: 0x300}
      - {series: 'quorate_cluster_failover_obstacles{cluster="a",reason="x",exported_reason="APPLIERS_BLOCKED",severity="x",exported_severity="warning"}', values: 1x300}
      - {series: 'quorate_cluster_failover_obstacles{cluster="b",reason="x",exported_reason="DOWNTIME",severity="warning",exported_severity="info"}', values: 1x300}
      - {series: 'quorate_certificate_end_timestamp_seconds{instance="n1",port="https",exported_port="node"}', values: 86400}
      - {series: 'quorate_proxy_certificate_end_timestamp_seconds{instance="p1",certificate="x",exported_certificate="client"}', values: 86400}
    alert_rule_test:
      - eval_time: 20m
        alertname: QuorateProblem
        exp_alerts:
          - exp_labels: {cluster: a, code: NobodyToPromote, severity: critical}
            exp_annotations:
              summary: "a: NobodyToPromote"
              runbook: quorate explain NobodyToPromote
      - eval_time: 20m
        alertname: QuorateWarning
        exp_alerts:
          - exp_labels: {cluster: b, code: LaggingReplica, severity: warning}
            exp_annotations:
              summary: "b: LaggingReplica"
              runbook: quorate explain LaggingReplica
      - eval_time: 3m
        alertname: QuorateCannotFailOver
        exp_alerts:
          - exp_labels: {cluster: a, severity: warning}
            exp_annotations:
              summary: "The primary of a would not be replaced if it failed now; `quorate status` says why"
              runbook: docs/operate/on-call.md#writes-are-at-risk
      - eval_time: 3m
        alertname: QuorateFailoverWouldWait
        exp_alerts:
          - exp_labels: {cluster: a, severity: warning}
            exp_annotations:
              summary: "A failover of a would wait, because its replicas apply nothing"
              runbook: docs/operate/on-call.md#writes-are-at-risk
      - eval_time: 250m
        alertname: QuorateFailoverSuspended
        exp_alerts:
          - exp_labels: {cluster: b, reason: DOWNTIME, severity: warning}
            exp_annotations:
              summary: "Failovers of b have been suspended for over four hours (DOWNTIME)"
              runbook: quorate explain CannotFailOver
      - eval_time: 0s
        alertname: QuorateCertificateEnds
        exp_alerts:
          - exp_labels: {instance: n1, port: https, exported_port: node, severity: warning}
            exp_annotations:
              summary: "The certificate of the node port of n1 expires in 1d 0h 0m 0s"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 0s
        alertname: QuorateProxyCertificateEnds
        exp_alerts:
          - exp_labels: {instance: p1, certificate: x, exported_certificate: client, severity: warning}
            exp_annotations:
              summary: "The certificate client of proxy p1 expires in 1d 0h 0m 0s"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - eval_time: 1m
        alertname: QuorateAllNodesDown
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "No Quorate node is up: monitoring and automatic failover are unavailable"
              runbook: docs/deploy/monitoring.md#alerts-of-nodes
