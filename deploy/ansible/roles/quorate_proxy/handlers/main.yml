- name: Reload the proxy
  ansible.builtin.systemd_service:
    name: quorate-proxy
    state: reloaded
  when: quorate_proxy_unit.status.ActiveState == 'active'
