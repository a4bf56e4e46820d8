# Gives each node a stable host name.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- include "quorate.labels" (list . "node") | nindent 4 }}
spec:
  clusterIP: None
  # The nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{- include "quorate.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: raft, port: 7101}
    - {name: grpc, port: 7201}
    - {name: https, port: 7301}
---
# Sends clients and browsers to a node that has a leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" (list . "node") | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: grpc, port: 7201}
    - {name: https, port: 7301}
