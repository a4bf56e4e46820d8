# The retries wait for a new group's leader, and for the discovery.
- name: Read the durability of the cluster of {{ quorate_server }}
  ansible.builtin.command:
    argv: ["{{ quorate_cli }}", topology, "{{ quorate_server }}", --json]
  environment: "{{ quorate_cli_environment }}"
  delegate_to: localhost
  become: false
  changed_when: false
  check_mode: false
  register: quorate_topology
  until: quorate_topology.rc == 0
  retries: "{{ quorate_retries }}"
  delay: 2

- name: Ask whether a choice is open for the cluster of {{ quorate_server }}
  ansible.builtin.command:
    argv: ["{{ quorate_cli }}", discover, "{{ quorate_server }}", --dry-run, --json]
  environment: "{{ quorate_cli_environment }}"
  delegate_to: localhost
  become: false
  changed_when: false
  # The server may be down by now.
  failed_when: false
  check_mode: false
  register: quorate_discovery

# A cluster that has semi-sync is left alone, because the command would reset options such as --across-datacenters.
- name: Turn semi-sync on for the cluster of {{ quorate_server }}
  ansible.builtin.command:
    argv: ["{{ quorate_cli }}", semi-sync, "on", "{{ quorate_server }}"]
  environment: "{{ quorate_cli_environment }}"
  delegate_to: localhost
  become: false
  when: >-
    (quorate_topology.stdout | from_json).durability.mode == 'async'
    or (quorate_discovery.rc == 0 and (quorate_discovery.stdout | from_json).choices | length > 0)
  changed_when: true
  register: quorate_semi_sync
  until: quorate_semi_sync is skipped or quorate_semi_sync.rc == 0
  retries: "{{ quorate_retries }}"
  delay: 2
