- name: Copy the configuration, certificates and passwords from quorate init
  ansible.builtin.copy:
    src: "{{ quorate_init_dir }}/node-{{ quorate_node_id }}/"
    dest: /etc/quorate/
    owner: root
    group: quorate
    mode: "0640"
    directory_mode: "0750"
  diff: false

- name: Write the drop-in file
  ansible.builtin.template:
    src: drop-in.toml.j2
    dest: "{{ quorate_drop_in }}"
    owner: root
    group: quorate
    mode: "0640"
    backup: true
  register: quorate_written

- name: Keep the drop-in file only if the configuration is valid
  block:
    - name: Validate the configuration
      ansible.builtin.command: runuser -u quorate -- quorate serve --check --config /etc/quorate/quorate.toml
      changed_when: false
      register: quorate_validation
  rescue:
    - name: Restore the previous drop-in file
      ansible.builtin.command:
        argv: [mv, "{{ quorate_written.backup_file }}", "{{ quorate_drop_in }}"]
        removes: "{{ quorate_written.backup_file }}"
      when: quorate_written.backup_file is defined

    - name: Stop the play
      ansible.builtin.fail:
        msg: "The node was not restarted. {{ quorate_validation.stderr }}"

- name: Remove the previous drop-in file
  ansible.builtin.file:
    path: "{{ quorate_written.backup_file }}"
    state: absent
  when: quorate_written.backup_file is defined
