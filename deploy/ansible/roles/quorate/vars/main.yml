quorate_drop_in: /etc/quorate/conf.d/50-ansible.toml
quorate_cached_package: /var/cache/quorate/{{ quorate_package | basename }}
quorate_fingerprint_file: /var/cache/quorate/started-with
quorate_cli_environment:
  QUORATE_ENDPOINTS: "{{ quorate_endpoints | join(',') }}"
  QUORATE_TLS_CA: "{{ quorate_init_dir }}/admin/ca.pem"
  QUORATE_TLS_CERT: "{{ quorate_init_dir }}/admin/cert.pem"
  QUORATE_TLS_KEY: "{{ quorate_init_dir }}/admin/key.pem"
