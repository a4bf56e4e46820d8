# Required, and without a default:
#   quorate_node_id   this host's node id
#   quorate_package   the .deb or .rpm file on the control machine
#   quorate_init_dir  the output of `quorate init` on the control machine

# One server of each cluster, such as {server: "db1.example:3306", alias: orders, semi_sync: true}.
# `semi_sync: true` turns semi-sync on unless the cluster has it. By default, no other cluster is failed over.
quorate_discover: []
# Keeps the feature level during an upgrade, so that you can roll back (docs/operate/nodes.md).
quorate_hold_upgrade: false
# TOML that is merged over the file from `quorate init`.
quorate_extra_config: ""
# A file on the control machine for `quorate policy apply`. If empty, the policy is left as it is.
quorate_policy_file: ""

# The control machine calls the nodes with this program, so the admin's key never reaches a node.
quorate_cli: quorate
quorate_endpoints: "{{ ansible_play_hosts_all | product([7201]) | map('join', ':') }}"
# How often to retry, at intervals of 2 s, while waiting for the other nodes.
quorate_retries: 30
