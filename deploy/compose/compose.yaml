# A trial on one machine: three Quorate nodes, three MariaDB servers with semi-sync, and the proxy.
# See docs/deploy/deployment.md.
# It has fixed passwords, no TLS and no login, so it publishes its ports on loopback only.
name: quorate

x-server: &server
  image: mariadb:10.11
  environment:
    MARIADB_ROOT_PASSWORD: root-trial
    MARIADB_INITDB_SKIP_TZINFO: "1"

x-quorate: &quorate
  image: ${QUORATE_IMAGE:-quorate:0.6.0}
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *quorate
  depends_on:
    setup: {condition: service_completed_successfully}
  # A node is healthy once the group has a leader and has discovered the cluster.
  healthcheck:
    test: [CMD, /usr/bin/quorate, topology, demo]
    interval: 5s
    start_period: 1m

x-node-environment: &node-environment
  QUORATE_PEERS: 1=node1:7101,2=node2:7101,3=node3:7101
  SERVERS_PASSWORD: quorate-trial
  REPLICATION_PASSWORD: repl-trial

services:
  db1:
    <<: *server
    command: [--server-id=1, --report-host=db1]
    volumes: [db1:/var/lib/mysql, ./server.cnf:/etc/mysql/conf.d/server.cnf:ro]
  db2:
    <<: *server
    command: [--server-id=2, --report-host=db2]
    volumes: [db2:/var/lib/mysql, ./server.cnf:/etc/mysql/conf.d/server.cnf:ro]
  db3:
    <<: *server
    command: [--server-id=3, --report-host=db3]
    volumes: [db3:/var/lib/mysql, ./server.cnf:/etc/mysql/conf.d/server.cnf:ro]

  setup:
    image: mariadb:10.11
    entrypoint: [sh, /setup/setup.sh]
    environment:
      MYSQL_PWD: root-trial
    volumes: [./setup:/setup:ro]
    depends_on: [db1, db2, db3]

  node1:
    <<: *node
    environment:
      <<: *node-environment
      QUORATE_NODE_ID: "1"
    volumes: [node1:/var/lib/quorate, ./quorate.toml:/etc/quorate/quorate.toml:ro]
    ports: ["127.0.0.1:7301:7301"]
  node2:
    <<: *node
    environment:
      <<: *node-environment
      QUORATE_NODE_ID: "2"
    volumes: [node2:/var/lib/quorate, ./quorate.toml:/etc/quorate/quorate.toml:ro]
    ports: ["127.0.0.1:7302:7301"]
  node3:
    <<: *node
    environment:
      <<: *node-environment
      QUORATE_NODE_ID: "3"
    volumes: [node3:/var/lib/quorate, ./quorate.toml:/etc/quorate/quorate.toml:ro]
    ports: ["127.0.0.1:7303:7301"]

  proxy:
    <<: *quorate
    command:
      - proxy
      - --listen=0.0.0.0:3306=demo
      - --listen=0.0.0.0:3307=demo:replicas,or-primary
    environment:
      QUORATE_ENDPOINTS: node1:7201,node2:7201,node3:7201
      QUORATE_PROXY_USER: quorate_proxy
      QUORATE_PROXY_PASSWORD_FILE: /etc/quorate/proxy.password
    volumes: [./proxy.password:/etc/quorate/proxy.password:ro]
    ports: ["127.0.0.1:13306:3306", "127.0.0.1:13307:3307"]
    depends_on: [node1, node2, node3]

volumes: {db1: {}, db2: {}, db3: {}, node1: {}, node2: {}, node3: {}}
