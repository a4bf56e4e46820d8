-- The privileges of the account `quorate` on MariaDB: exactly the grants in docs/reference/accounts.md.
-- The harness grants nothing else, so every scenario shows that these are sufficient.
GRANT SLAVE MONITOR, BINLOG MONITOR, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO 'quorate'@'%';
GRANT REPLICATION MASTER ADMIN, REPLICATION SLAVE ADMIN, READ_ONLY ADMIN, CONNECTION ADMIN ON *.* TO 'quorate'@'%';
GRANT ALL ON quorate.* TO 'quorate'@'%';
