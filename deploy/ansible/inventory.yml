all:
  vars:
    quorate_package: "{{ playbook_dir }}/quorate_0.6.0-1_amd64.deb"
    quorate_init_dir: "{{ playbook_dir }}/pki"

# One node in each of three datacenters. The host names and ids are those given to `quorate init`.
quorate:
  children:
    dc1:
      hosts:
        quorate1.example: {quorate_node_id: 1}
    dc2:
      hosts:
        quorate2.example: {quorate_node_id: 2}
    dc3:
      hosts:
        quorate3.example: {quorate_node_id: 3}
  vars:
    quorate_policy_file: "{{ playbook_dir }}/policy.toml"
    quorate_discover:
      - {server: "db1.example:3306", alias: orders, semi_sync: true}
    quorate_extra_config: |
      [rights]
      operators = ["oncall"]

# The applications' hosts, each of which runs a proxy.
quorate_proxies:
  hosts:
    app1.example:
  vars:
    quorate_proxy_listeners:
      - 127.0.0.1:3306=orders
