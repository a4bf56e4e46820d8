# The node is restarted if its files differ from those that it was started with. Unlike a handler, this also
# completes an interrupted play. The node reloads certificates and passwords without a restart.
- name: Compute the checksums of the program and its configuration
  ansible.builtin.command:
    argv: [sha256sum, /usr/bin/quorate, /etc/quorate/quorate.toml, "{{ quorate_drop_in }}"]
  changed_when: false
  check_mode: false
  register: quorate_fingerprint

- name: Compare them with those of the last start
  ansible.builtin.copy:
    content: "{{ quorate_fingerprint.stdout }}"
    dest: "{{ quorate_fingerprint_file }}"
    mode: "0600"
  check_mode: true
  register: quorate_comparison

- name: Enable the service
  ansible.builtin.systemd_service:
    name: quorate
    enabled: true
  register: quorate_unit

# If all nodes are stopped, the first cannot become ready before the second starts, so do not wait for it.
- name: Start a node that is not running
  ansible.builtin.systemd_service:
    name: quorate
    state: restarted
    no_block: true
  when: quorate_unit.status.ActiveState != 'active'

- name: Restart a running node
  when: quorate_unit.status.ActiveState == 'active' and quorate_comparison is changed
  block:
    - name: Wait until the other nodes can keep the quorum
      ansible.builtin.command:
        argv: ["{{ quorate_cli }}", nodes, status, --json]
      environment: "{{ quorate_cli_environment }}"
      delegate_to: localhost
      become: false
      changed_when: false
      check_mode: false
      register: quorate_status
      vars:
        quorate_voters: "{{ (quorate_status.stdout | from_json).nodes | selectattr('voter') }}"
        # Only a node that responds has a version.
        quorate_others: "{{ quorate_voters | selectattr('version') | rejectattr('id', 'eq', quorate_node_id | int) }}"
      until: quorate_status.rc == 0 and 2 * (quorate_others | length) > quorate_voters | length
      retries: "{{ quorate_retries }}"
      delay: 2

    # systemd returns once the node has caught up with its group.
    - name: Restart the node
      ansible.builtin.systemd_service:
        name: quorate
        state: restarted
        daemon_reload: true

- name: Record the checksums
  ansible.builtin.copy:
    content: "{{ quorate_fingerprint.stdout }}"
    dest: "{{ quorate_fingerprint_file }}"
    mode: "0600"
