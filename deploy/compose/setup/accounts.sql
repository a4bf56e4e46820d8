CREATE USER IF NOT EXISTS 'quorate'@'%' IDENTIFIED BY 'quorate-trial';
GRANT SLAVE MONITOR, BINLOG MONITOR, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO 'quorate'@'%';
GRANT REPLICATION MASTER ADMIN, REPLICATION SLAVE ADMIN, READ_ONLY ADMIN, CONNECTION ADMIN ON *.* TO 'quorate'@'%';
GRANT ALL ON quorate.* TO 'quorate'@'%';
-- Shows which accounts can write through read_only.
GRANT SELECT ON mysql.* TO 'quorate'@'%';

CREATE USER IF NOT EXISTS 'repl'@'%' IDENTIFIED BY 'repl-trial';
GRANT REPLICATION SLAVE ON *.* TO 'repl'@'%';

-- The proxy verifies commits through this account, which needs no privileges.
CREATE USER IF NOT EXISTS 'quorate_proxy'@'%' IDENTIFIED BY 'proxy-trial';

-- An application's account. Unlike root, it cannot write to a read-only server.
CREATE USER IF NOT EXISTS 'app'@'%' IDENTIFIED BY 'app-trial';
GRANT ALL ON app.* TO 'app'@'%';
CREATE DATABASE IF NOT EXISTS app;
