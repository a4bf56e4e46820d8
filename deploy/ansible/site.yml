- name: Deploy the Quorate nodes
  hosts: quorate
  become: true
  gather_facts: false
  # One node at a time keeps the quorum, and a failure stops the play before it reaches the next node.
  serial: 1
  roles:
    - quorate

- name: Deploy the proxies
  hosts: quorate_proxies
  become: true
  gather_facts: false
  roles:
    - quorate_proxy
