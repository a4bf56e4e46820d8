{{- if .Values.proxy.listeners }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}-proxy
  labels: {{- include "quorate.labels" (list . "proxy") | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" (list . "proxy") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # The servers see the proxy's address, so their accounts and firewalls cannot tell its clients apart.
    - from: {{ toJson .Values.proxy.clients }}
      ports:
        {{- range .Values.proxy.listeners }}
        - port: {{ .port }}
        {{- end }}
    # Metrics and health checks are open to all, like those of the nodes.
    - ports:
        - port: 7301
{{- end }}
