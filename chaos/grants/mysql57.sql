-- The privileges of the account `quorate` on MySQL 5.7, which has no dynamic privileges.
-- The harness grants nothing else, so every scenario shows that these are sufficient.
GRANT REPLICATION CLIENT, REPLICATION SLAVE, PROCESS, RELOAD, SUPER ON *.* TO 'quorate'@'%';
GRANT SELECT ON performance_schema.* TO 'quorate'@'%';
GRANT ALL ON quorate.* TO 'quorate'@'%';
