#!/bin/sh
# Creates the accounts, and makes db1 the semi-sync primary of db2 and db3. Every `docker compose up` runs
# this script, so it changes nothing once Quorate manages the servers: db1 may no longer be the primary by then.
set -eu

# sql HOST [OPTION...]: runs the client as root, with the password from MYSQL_PWD.
sql() {
  mariadb --user=root --connect-timeout=2 --batch --skip-column-names --host "$@"
}

# wait_for HOST STATEMENT: waits until the statement succeeds. After 120 tries, fails with the client's error.
wait_for() {
  for _ in $(seq 120); do
    sql "$1" -e "$2" >/dev/null 2>&1 && return
    sleep 1
  done
  sql "$1" -e "$2" >/dev/null
}

for server in db1 db2 db3; do
  wait_for "$server" 'SELECT 1'
  schema=$(sql "$server" -e "SHOW DATABASES LIKE 'quorate'")
  if [ -n "$schema" ]; then
    echo "Quorate already manages the servers; nothing was changed"
    exit 0
  fi
done

sql db1 </setup/accounts.sql
for replica in db2 db3; do
  sql "$replica" -e "
    STOP SLAVE;
    SET GLOBAL rpl_semi_sync_slave_enabled = ON;
    CHANGE MASTER TO MASTER_HOST='db1', MASTER_USER='repl', MASTER_PASSWORD='repl-trial',
      MASTER_USE_GTID=slave_pos, MASTER_HEARTBEAT_PERIOD=0.5, MASTER_CONNECT_RETRY=1;
    START SLAVE"
  # The database is created last, so a replica that has it also has the accounts.
  wait_for "$replica" 'USE app'
done
# Quorate adopts semi-sync at the discovery, and restores it after each restart. Commits wait without a timeout.
sql db1 -e 'SET GLOBAL rpl_semi_sync_master_timeout = 4294967295, rpl_semi_sync_master_enabled = ON'
sql db1 -e 'SET GLOBAL read_only = OFF'
echo "db1 is the primary of db2 and db3"
