{{- if .Values.proxy.listeners }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "quorate.labels" (list . "proxy") | nindent 4 }}
spec:
  replicas: {{ .Values.proxy.replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "quorate.selector" (list . "proxy") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" (list . "proxy") | nindent 8 }}
      annotations: {{ toJson .Values.proxy.podAnnotations }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.proxy.nodeSelector }}
      tolerations: {{ toJson .Values.proxy.tolerations }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{- include "quorate.selector" (list . "proxy") | nindent 14 }}
      containers:
        - name: proxy
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - proxy
            - --http=0.0.0.0:7301
            {{- range .Values.proxy.listeners }}
            - {{ printf "--listen=0.0.0.0:%d=%s" (int .port) .route | quote }}
            {{- end }}
          env:
            - {name: QUORATE_ENDPOINTS, value: {{ include "quorate.endpoints" . | quote }}}
            - {name: QUORATE_TLS_CA, value: /etc/quorate-secret/ca.pem}
            - {name: QUORATE_TLS_CERT, value: /etc/quorate-secret/cert.pem}
            - {name: QUORATE_TLS_KEY, value: /etc/quorate-secret/key.pem}
            {{- with .Values.proxy.user }}
            - {name: QUORATE_PROXY_USER, value: {{ quote . }}}
            - {name: QUORATE_PROXY_PASSWORD_FILE, value: /etc/quorate-secret/proxy.password}
            {{- if $.Values.servers.tls }}
            - {name: QUORATE_PROXY_SERVER_CA, value: /etc/quorate-secret/servers-ca.pem}
            {{- end }}
            {{- end }}
          ports:
            - {name: metrics, containerPort: 7301}
            {{- range .Values.proxy.listeners }}
            - {containerPort: {{ .port }}}
            {{- end }}
          # A new pod gets clients once every listener has a server. It then stays in the service, so that
          # clients wait during a failover and one cluster's outage does not affect the others.
          startupProbe:
            httpGet: {path: /health/ready, port: metrics}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: {path: /health/live, port: metrics}
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /health/live, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            # Keeps accepting clients until the service has stopped sending them.
            preStop:
              sleep: {seconds: 5}
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            - {name: secret, mountPath: /etc/quorate-secret, readOnly: true}
      volumes:
        - name: secret
          secret:
            secretName: {{ .Values.proxy.secret | default (print .Release.Name "-proxy") | quote }}
            defaultMode: 288 # 0440
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "quorate.labels" (list . "proxy") | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" (list . "proxy") | nindent 4 }}
  ports:
    {{- range .Values.proxy.listeners }}
    - {name: {{ quote .name }}, port: {{ .port }}}
    {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "quorate.labels" (list . "proxy") | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorate.selector" (list . "proxy") | nindent 6 }}
{{- end }}
