# The packages never start or restart the node.
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ quorate_package }}"
    dest: "{{ quorate_cached_package | dirname }}/"
    mode: "0644"
  diff: false
  register: quorate_copied

# In check mode, a new package has not been copied and cannot be inspected.
- name: Install the copied package
  when: not (ansible_check_mode and quorate_copied is changed)
  block:
    - name: Install the Debian package
      ansible.builtin.apt:
        deb: "{{ quorate_cached_package }}"
        allow_downgrade: true
      when: quorate_package is search('[.]deb$')

    - name: Install the RPM
      ansible.builtin.dnf:
        name: "{{ quorate_cached_package }}"
        allow_downgrade: true
        disable_gpg_check: true
      when: quorate_package is search('[.]rpm$')
