-- These are hashes, because MariaDB would write a password to its binlog. The passwords are quorate-trial, repl-trial,
-- proxy-trial and app-trial.
CREATE USER IF NOT EXISTS 'quorate'@'%' IDENTIFIED BY PASSWORD '*F46A3029E6818D227537515D30218AE9C921C284';
GRANT SLAVE MONITOR, BINLOG MONITOR, REPLICATION SLAVE, PROCESS, RELOAD ON *.* TO 'quorate'@'%';
GRANT REPLICATION MASTER ADMIN, REPLICATION SLAVE ADMIN, READ_ONLY ADMIN, CONNECTION ADMIN ON *.* TO 'quorate'@'%';
GRANT BINLOG REPLAY, BINLOG ADMIN, REFERENCES ON *.* TO 'quorate'@'%';
GRANT ALL ON quorate.* TO 'quorate'@'%';
-- Shows which accounts can write through read_only.
GRANT SELECT ON mysql.* TO 'quorate'@'%';

CREATE USER IF NOT EXISTS 'repl'@'%' IDENTIFIED BY PASSWORD '*FAB37AE975F087581A6A2B99C7FCB89A2625A6C0';
GRANT REPLICATION SLAVE ON *.* TO 'repl'@'%';

-- The proxy verifies commits through this account, which needs no privileges.
CREATE USER IF NOT EXISTS 'quorate_proxy'@'%' IDENTIFIED BY PASSWORD '*30BD810F65C589EDF65A1CE2F8729D6D3A59CEA6';

-- An application's account. Unlike root, it cannot write to a read-only server.
CREATE USER IF NOT EXISTS 'app'@'%' IDENTIFIED BY PASSWORD '*5C944CD4B77EF5BF26976C6288C9C3C00532CB6E';
GRANT ALL ON app.* TO 'app'@'%';
CREATE DATABASE IF NOT EXISTS app;
