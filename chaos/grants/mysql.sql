-- The privileges of the account `quorate` on MySQL: exactly the grants in docs/reference/accounts.md.
-- The harness grants nothing else, so every scenario shows that these are sufficient.
GRANT REPLICATION CLIENT, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO 'quorate'@'%';
GRANT REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN, PERSIST_RO_VARIABLES_ADMIN ON *.* TO 'quorate'@'%';
GRANT SELECT ON performance_schema.* TO 'quorate'@'%';
GRANT ALL ON quorate.* TO 'quorate'@'%';
