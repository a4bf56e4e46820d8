# The retries wait for a new group's leader, and for the discovery of the clusters that the file names.
- name: Apply the policy
  ansible.builtin.command:
    argv: "{{ [quorate_cli, 'policy', 'apply', quorate_policy_file, '--json'] + (['--dry-run'] if ansible_check_mode else []) }}"
  environment: "{{ quorate_cli_environment }}"
  delegate_to: localhost
  become: false
  check_mode: false
  register: quorate_applied
  until: quorate_applied.rc == 0
  retries: "{{ quorate_retries }}"
  delay: 2
  changed_when: quorate_applied.rc == 0 and (quorate_applied.stdout | from_json).changed
