# Alerts for Prometheus: `rule_files: [quorate.yml]`. Every node reports on every cluster, so the rules aggregate over nodes.
# Each alert names its runbook. To test the rules: `promtool test rules *.test.yml`.
#
# If a target has a label that a metric has too, Prometheus stores the metric's as exported_NAME. So each rule reads
# exported_NAME where it exists, and NAME otherwise. A target's `cluster`, such as a Kubernetes cluster, is kept: it tells
# groups of nodes apart, so that a healthy group cannot hide another's outage.

groups:
  - name: quorate-clusters
    rules:
      # A node that alone cannot reach the primary does not raise this alert.
      - alert: QuorateWritesDown
        expr: max by (cluster, exported_cluster) (quorate_cluster_writes_work) == 0
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No Quorate node sees {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} take writes; `quorate status` shows the way out"
          runbook: docs/operate/on-call.md#writes-are-down
      - alert: QuoratePrimaryDown
        expr: max by (cluster, exported_cluster) (quorate_cluster_primary_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No Quorate node can reach the primary of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }}"
          runbook: docs/operate/on-call.md#writes-are-down
      - alert: QuorateProblem
        expr: |
          max by (cluster, exported_cluster, code) (label_replace(
            quorate_cluster_problems{exported_severity="critical"}
            or quorate_cluster_problems{exported_severity="", severity="critical"},
            "code", "$1", "exported_code", "(.+)")) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }}: {{ $labels.code }}"
          runbook: quorate explain {{ $labels.code }}
      - alert: QuorateWarning
        expr: |
          max by (cluster, exported_cluster, code) (label_replace(
            quorate_cluster_problems{exported_severity="warning"}
            or quorate_cluster_problems{exported_severity="", severity="warning"},
            "code", "$1", "exported_code", "(.+)")) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }}: {{ $labels.code }}"
          runbook: quorate explain {{ $labels.code }}
      # A node that alone cannot reach a replica does not raise this alert. Nor does a state that an operator chose.
      - alert: QuorateCannotFailOver
        expr: |
          max by (cluster, exported_cluster) (
            quorate_cluster_failover_obstacles{exported_severity="warning"}
            or quorate_cluster_failover_obstacles{exported_severity="", severity="warning"})
          and max by (cluster, exported_cluster) (quorate_cluster_failover_ready) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The primary of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} would not be replaced if it failed now; `quorate status` says why"
          runbook: docs/operate/on-call.md#writes-are-at-risk
      - alert: QuorateFailoverWouldWait
        expr: |
          max by (cluster, exported_cluster) (
            quorate_cluster_failover_obstacles{exported_reason="APPLIERS_BLOCKED"}
            or quorate_cluster_failover_obstacles{exported_reason="", reason="APPLIERS_BLOCKED"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A failover of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} would wait, because its replicas apply nothing"
          runbook: docs/operate/on-call.md#writes-are-at-risk
      - alert: QuorateFailoverSuspended
        expr: |
          max by (cluster, exported_cluster, reason) (label_replace(
            quorate_cluster_failover_obstacles{exported_reason=~"DOWNTIME|MAINTENANCE"}
            or quorate_cluster_failover_obstacles{exported_reason="", reason=~"DOWNTIME|MAINTENANCE"},
            "reason", "$1", "exported_reason", "(.+)"))
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "Failovers of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} have been suspended for over four hours ({{ $labels.reason }})"
          runbook: quorate explain CannotFailOver
      - alert: QuorateCannotLoseDatacenter
        expr: |
          max by (cluster, exported_cluster) (quorate_cluster_datacenter_failover_ready) == 0
          and max by (cluster, exported_cluster) (quorate_cluster_failover_ready) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The primary of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} would not be replaced if its datacenter were lost"
          runbook: docs/learn/concepts.md#readiness
      - alert: QuorateFailedOver
        expr: max by (cluster, exported_cluster) (quorate_cluster_blocked) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} has failed over; further failovers are blocked until the cooldown expires or the recovery is acknowledged"
          runbook: docs/operate/on-call.md#after-a-failover
      - alert: QuorateRecoveriesOff
        expr: |
          max by (cluster) (quorate_recoveries_enabled) == 0
          or max by (cluster, exported_cluster) (quorate_cluster_recoveries_enabled) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Automatic recoveries{{ with $labels.cluster }} of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ . }}{{ end }} have been disabled for over an hour"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      # These two are silent for a cluster that has never had a drill. The age suits weekly drills.
      - alert: QuorateDrillOverdue
        expr: min by (cluster, exported_cluster) (quorate_cluster_drill_age_seconds) > 15 * 86400
        labels: {severity: warning}
        annotations:
          summary: "No drill of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} has passed for {{ $value | humanizeDuration }}"
          runbook: docs/operate/drills.md#schedule-drills
      - alert: QuorateDrillFailed
        expr: max by (cluster, exported_cluster) (quorate_cluster_drill_failed) == 1
        labels: {severity: warning}
        annotations:
          summary: "The last drill of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} failed"
          runbook: docs/operate/drills.md#when-a-drill-fails

  - name: quorate-nodes
    rules:
      - alert: QuorateNodeDown
        expr: up{job="quorate"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      # The other alerts need metrics from a node, so they are silent when this one fires.
      - alert: QuorateAllNodesDown
        expr: max by (cluster) (up{job="quorate"}) == 0 or absent(max(up{job="quorate"}))
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "No Quorate node{{ with $labels.cluster }} in {{ . }}{{ end }} is up: monitoring and automatic failover are unavailable"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateNoQuorum
        expr: 0 < avg by (cluster) (up{job="quorate"}) <= 0.5
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Half of the Quorate nodes or more{{ with $labels.cluster }} in {{ . }}{{ end }} are down: there is no quorum, so automatic failover is unavailable"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateNoLeader
        expr: max by (cluster) (quorate_node_has_leader) == 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "The Quorate nodes{{ with $labels.cluster }} in {{ . }}{{ end }} have no Raft leader: automatic failover is unavailable"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateNodeCutOff
        expr: quorate_node_has_leader == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no contact with a Raft leader"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateNodeSlow
        expr: quorate_node_lateness_seconds > 0.1 or quorate_raft_sync_last_seconds > 0.1 or quorate_probe_lateness_seconds > 5 or quorate_node_overloaded == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is slow: failures may be detected late, and Raft may hold needless elections"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateNodeOutOfResources
        expr: quorate_node_out_of_resources == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has run out of open files or ports, and cannot probe all servers"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateNodeLacksLog
        expr: quorate_raft_followers_without_log > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a follower of {{ $labels.instance }} responds, but does not hold the Raft log"
          runbook: quorate explain NodeLacksLog
      - alert: QuorateStoreBehind
        expr: quorate_node_store_behind == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports an etcd or Consul store that may name a former primary"
          runbook: quorate explain FailingSink
      - alert: QuorateDiskFull
        expr: quorate_data_free_bytes < 1e9
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free space in its data directory"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateCertificateEnds
        expr: quorate_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of the {{ or $labels.exported_port $labels.port }} port of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateProxyCertificateEnds
        expr: quorate_proxy_certificate_end_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ or $labels.exported_certificate $labels.certificate }} of proxy {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
      - alert: QuorateServerCertificateEnds
        expr: min by (cluster, exported_cluster) (quorate_cluster_certificate_end_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate of a server of {{ with $labels.exported_cluster }}{{ . }} in {{ end }}{{ $labels.cluster }} expires in {{ $value | humanizeDuration }}"
          runbook: docs/deploy/monitoring.md#alerts-of-nodes
