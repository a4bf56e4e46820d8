# The values with which the check installs the chart. The servers are those of deploy/compose.
discover:
  - {server: "db1:3306", alias: orders}
extraConfig: |
  [rights]
  operators = ["oncall"]
minReadySeconds: 1
proxy:
  listeners:
    - {name: orders, port: 3306, route: orders}
    - {name: orders-read, port: 3307, route: "orders:replicas,max-lag=5s,or-primary"}
