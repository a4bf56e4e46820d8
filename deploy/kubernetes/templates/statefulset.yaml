apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" (list . "node") | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-nodes
  replicas: {{ len .Values.nodeIds }}
  # A node is ready only once it has a leader, so pod 0 could never become ready alone.
  # Rolling updates still restart one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels: {{- include "quorate.selector" (list . "node") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . "node") | nindent 8 }}
      annotations:
        # A changed configuration restarts the pods. The peers are left out: while one node is being
        # replaced, a restart of another would lose the quorum.
        checksum/config: {{ print (include "quorate.config" .) .Values.extraConfig | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.zones }}
          labelSelector:
            matchLabels: {{- include "quorate.selector" (list . "node") | nindent 14 }}
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.spread.hosts }}
          labelSelector:
            matchLabels: {{- include "quorate.selector" (list . "node") | nindent 14 }}
      containers:
        - name: node
          {{- include "quorate.container" . | nindent 10 }}
          env:
            # The node takes its id and its address from the peer whose host begins with the pod's name.
            - name: QUORATE_NODE_ORDINAL
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: QUORATE_PEERS
              valueFrom:
                configMapKeyRef: {name: {{ .Release.Name }}, key: peers}
          ports:
            - {name: raft, containerPort: 7101}
            - {name: grpc, containerPort: 7201}
            - {name: https, containerPort: 7301}
          # The first two probes do not depend on the group, because a restart cannot restore a quorum.
          startupProbe:
            httpGet: {path: /health/live, port: https, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /health/live, port: https, scheme: HTTPS}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /health/ready, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: config, mountPath: /etc/quorate, readOnly: true}
            - {name: secret, mountPath: /etc/quorate-secret, readOnly: true}
      volumes:
        - name: config
          configMap:
            name: {{ .Release.Name }}
            items:
              - {key: quorate.toml, path: quorate.toml}
              - {key: extra.toml, path: conf.d/extra.toml}
        - name: secret
          secret:
            secretName: {{ .Values.secret | default (print .Release.Name "-nodes") | quote }}
            defaultMode: 288 # 0440
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.storage.size }}}
