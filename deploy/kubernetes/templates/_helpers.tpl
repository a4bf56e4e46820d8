{{/* The labels that select one component's pods. Takes (list ROOT COMPONENT). */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The labels of one component's objects. Takes (list ROOT COMPONENT). */}}
{{- define "quorate.labels" -}}
{{ include "quorate.selector" . }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* The host name of a node's pod, which its certificate must have. Takes (list ROOT ORDINAL). */}}
{{- define "quorate.host" -}}
{{- $release := (first .).Release -}}
{{ $release.Name }}-{{ last . }}.{{ $release.Name }}-nodes.{{ $release.Namespace }}.svc
{{- end }}

{{- define "quorate.peers" -}}
{{- range $ordinal, $id := .Values.nodeIds -}}
{{ if $ordinal }},{{ end }}{{ int64 $id }}={{ include "quorate.host" (list $ $ordinal) }}:7101
{{- end }}
{{- end }}

{{- define "quorate.endpoints" -}}
{{- range $ordinal, $_ := .Values.nodeIds -}}
{{ if $ordinal }},{{ end }}{{ include "quorate.host" (list $ $ordinal) }}:7201
{{- end }}
{{- end }}

{{/* The pod settings that nodes and proxies share. They meet the Pod Security Standard "restricted". */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The container settings that nodes and proxies share. */}}
{{- define "quorate.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
