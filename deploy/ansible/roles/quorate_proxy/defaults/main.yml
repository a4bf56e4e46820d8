# Required, and without a default:
#   quorate_proxy_listeners  the lines of proxy.listen, such as 127.0.0.1:3306=orders (docs/deploy/applications.md)
#   quorate_package          the .deb or .rpm file on the control machine
#   quorate_init_dir         the output of `quorate init` on the control machine

quorate_proxy_endpoints: "{{ groups['quorate'] | product([7201]) | map('join', ':') }}"
# The account through which the proxy verifies commits. `quorate init` generates it.
quorate_proxy_user: quorate_proxy
