apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" (list . "node") | nindent 4 }}
data:
  peers: {{ include "quorate.peers" . | quote }}
  quorate.toml: | {{- include "quorate.config" . | nindent 4 }}
  extra.toml: {{ quote .Values.extraConfig }}
