- name: Check the play
  ansible.builtin.assert:
    that:
      - ansible_play_batch | length == 1
      - quorate_node_id is defined and quorate_package is defined and quorate_init_dir is defined
    fail_msg: "The role needs `serial: 1`, quorate_node_id, quorate_package and quorate_init_dir."
    quiet: true

- name: Install the package
  ansible.builtin.import_tasks: install.yml

- name: Configure the node
  ansible.builtin.import_tasks: configure.yml

- name: Start or restart the node
  ansible.builtin.import_tasks: service.yml

# A new group forms only when all of its nodes run.
- name: Apply the policy after the last node
  ansible.builtin.import_tasks: policy.yml
  when: quorate_policy_file | length > 0 and inventory_hostname == ansible_play_hosts_all | last

- name: Turn semi-sync on after the last node
  ansible.builtin.include_tasks: semi_sync.yml
  loop: "{{ quorate_discover | selectattr('semi_sync', 'defined') | selectattr('semi_sync') | map(attribute='server') }}"
  loop_control:
    loop_var: quorate_server
  when: inventory_hostname == ansible_play_hosts_all | last
