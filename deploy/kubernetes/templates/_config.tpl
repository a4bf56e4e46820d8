{{/* The configuration file that all nodes share. `toJson` also quotes strings and lists correctly for TOML. */}}
{{- define "quorate.config" -}}
group = {{ toJson .Values.group }}
data_dir = "/var/lib/quorate/node-{node_id}"
profile = {{ toJson .Values.profile }}
hold_upgrade = {{ .Values.holdUpgrade }}
discover = [
{{- range .Values.discover }}
  { server = {{ toJson .server }}{{ with .alias }}, alias = {{ toJson . }}{{ end }} },
{{- end }}
]

[listen]
node = "0.0.0.0:7101"
client = "0.0.0.0:7201"
http = "0.0.0.0:7301"
http_names = ["{{ .Release.Name }}.{{ .Release.Namespace }}.svc"]

[tls]
node_ca = "/etc/quorate-secret/ca.pem"
node_cert = "/etc/quorate-secret/node-{node_id}.pem"
node_key = "/etc/quorate-secret/node-{node_id}.key"
client_ca = "/etc/quorate-secret/ca.pem"
client_cert = "/etc/quorate-secret/node-{node_id}.pem"
client_key = "/etc/quorate-secret/node-{node_id}.key"

[servers]
user = {{ toJson .Values.servers.user }}
password_file = "/etc/quorate-secret/servers.password"
{{- if .Values.servers.tls }}
tls = "required"
tls_ca = "/etc/quorate-secret/servers-ca.pem"
tls_check_names = {{ .Values.servers.checkNames }}
{{- end }}

[replication]
user = {{ toJson .Values.replication.user }}
password_file = "/etc/quorate-secret/replication.password"

[rights]
admins = {{ toJson .Values.roles.admins }}
operators = {{ toJson .Values.roles.operators }}
viewers = {{ toJson .Values.roles.viewers }}
{{- end }}
