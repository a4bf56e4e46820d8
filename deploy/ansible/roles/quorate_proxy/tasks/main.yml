- name: Install the package
  ansible.builtin.import_role:
    name: quorate
    tasks_from: install.yml

- name: Copy the certificate and the password from quorate init
  ansible.builtin.copy:
    src: "{{ quorate_init_dir }}/proxy"
    dest: /etc/quorate/
    owner: root
    group: quorate
    mode: "0640"
    directory_mode: "0750"
  diff: false
  notify: Reload the proxy

# A restart would close the applications' connections, so a new environment or package waits for the next one.
- name: Write the environment and the listeners
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: /etc/quorate/{{ item }}
    owner: root
    group: quorate
    mode: "0640"
  loop: [proxy.env, proxy.listen]
  notify: Reload the proxy

- name: Start the proxy
  ansible.builtin.systemd_service:
    name: quorate-proxy
    enabled: true
    state: started
  register: quorate_proxy_unit
