# docs/deploy/deployment.md says how to create the two secrets and install this chart.

image:
  # Build the image from deploy/Containerfile, and push it to your registry.
  repository: quorate
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The group's name, as given to `quorate init --group`.
group: main
# The id of each pod's node: the first is that of pod 0. A pod that has lost its volume needs a new id.
nodeIds: [1, 2, 3]
# Raft timings: "lan" for round trips below about 10 ms, or "wan".
profile: lan
# Keeps the feature level during an upgrade, so that you can roll back (docs/operate/nodes.md).
holdUpgrade: false

# The secret with ca.pem, node-ID.pem and node-ID.key for each id, servers.password, replication.password
# and, if servers.tls is true, servers-ca.pem. Default: RELEASE-nodes.
secret: ""

# One server of each cluster, such as {server: "db1.example:3306", alias: orders}.
# A cluster is failed over only once it has semi-sync: run `quorate semi-sync on orders` after the installation.
discover: []

servers:
  user: quorate
  # Whether the nodes and the proxy require TLS from the database servers, and verify them with servers-ca.pem.
  # Otherwise they use TLS where it is offered, and each new replica needs `quorate discover`.
  tls: true
  # Whether a server's certificate must match its host name. MySQL's generated certificates do not.
  checkNames: true
replication:
  user: repl

# Roles, by the names in client certificates. `quorate init` issues "admin" and "proxy".
roles:
  admins: [admin]
  operators: []
  viewers: [proxy]

# TOML that is merged over the generated configuration (docs/reference/configuration.md). It is stored in a ConfigMap,
# so put passwords into the secret above, which is mounted at /etc/quorate-secret.
extraConfig: ""

storage:
  size: 2Gi
  # Default: the cluster's default class, which should have volumeBindingMode: WaitForFirstConsumer.
  className: ""

# What the scheduler does if it cannot spread the nodes evenly: DoNotSchedule or ScheduleAnyway.
# DoNotSchedule needs the label topology.kubernetes.io/zone on the machines.
spread:
  zones: DoNotSchedule
  hosts: DoNotSchedule

# How long a restarted node must be ready before a rolling update restarts the next one.
minReadySeconds: 10

# There is no CPU limit, because a throttled node discards its probe results.
resources:
  requests: {cpu: 250m, memory: 128Mi}
  limits: {memory: 512Mi}
priorityClassName: ""
nodeSelector: {}
tolerations: []
podAnnotations: {}

proxy:
  # The ports of the service RELEASE-proxy. Without listeners, no proxy is deployed. For example:
  #   - {name: orders, port: 3306, route: orders}
  #   - {name: orders-read, port: 3307, route: "orders:replicas,max-lag=5s,or-primary"}
  listeners: []
  # Who may connect to the listeners, as the `from` of a NetworkPolicy. Default: the pods of the release's namespace.
  # Your list replaces the default. For example:
  #   - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}
  #   - ipBlock: {cidr: 10.20.0.0/16}
  clients:
    - podSelector: {}
  # The secret with ca.pem, cert.pem, key.pem, proxy.password and, if servers.tls is true, servers-ca.pem.
  # Default: RELEASE-proxy.
  secret: ""
  # The account through which the proxy verifies commits. Leave it empty only if no listener verifies.
  user: quorate_proxy
  replicas: 2
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
