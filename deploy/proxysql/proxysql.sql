-- UNTESTED: these statements for the admin interface of ProxySQL 2 (port 6032) have not been run
-- against ProxySQL itself. Try a failover with them before you rely on them.
--
-- ProxySQL needs no Quorate node, because it asks each server for `read_only`. Quorate keeps every server but the primary
-- read-only. Hostgroup 10 is the primary, and hostgroup 20 serves reads. Set `read_only=ON` in every server's option file, or
-- ProxySQL sends writes to a former primary that restarts.

INSERT INTO mysql_replication_hostgroups (writer_hostgroup, reader_hostgroup, check_type, comment)
VALUES (10, 20, 'read_only', 'orders');

INSERT INTO mysql_servers (hostgroup_id, hostname, port, max_replication_lag) VALUES
  (20, 'db1.example', 3306, 5),
  (20, 'db2.example', 3306, 5),
  (20, 'db3.example', 3306, 5);

-- The applications' accounts, which must exist on the servers with the same passwords. A transaction stays in one hostgroup.
INSERT INTO mysql_users (username, password, default_hostgroup, transaction_persistent) VALUES
  ('app', '...', 10, 1),
  ('app_reader', '...', 20, 1);

-- The statements of `app` go to the primary, except for reads that accept lag and say so: SELECT /* replica */ ...
-- Locking reads always go to the primary.
INSERT INTO mysql_query_rules (rule_id, active, username, match_pattern, destination_hostgroup, apply) VALUES
  (10, 1, 'app', '\s(FOR\s+UPDATE|FOR\s+SHARE|LOCK\s+IN\s+SHARE\s+MODE)', 10, 1),
  (20, 1, 'app', '^\s*SELECT\s+/\* replica \*/', 20, 1);

-- An account with REPLICATION CLIENT (MariaDB: SLAVE MONITOR).
SET mysql-monitor_username = 'monitor';
SET mysql-monitor_password = '...';

-- A new primary is found within a second. ProxySQL takes a server for read-only after this many timeouts in a row, so keep the
-- count high enough that a short stall does not remove the only writer.
SET mysql-monitor_read_only_interval = 1000;
SET mysql-monitor_read_only_timeout = 800;
SET mysql-monitor_read_only_max_timeout_count = 5;

-- Every replica reports a lag of NULL while the primary is down. The default counts that as 60 s and shuns all of them.
-- With 0, a replica whose replication has stopped also keeps its readers: alert on Quorate's problems, or measure the lag with
-- pt-heartbeat (`mysql-monitor_replication_lag_use_percona_heartbeat`).
SET mysql-monitor_slave_lag_when_null = 0;
SET mysql-monitor_replication_lag_interval = 1000;

-- The primary also serves reads, so that hostgroup 20 is not empty when all replicas lag.
SET mysql-monitor_writer_is_also_reader = 'true';

LOAD MYSQL VARIABLES TO RUNTIME;
SAVE MYSQL VARIABLES TO DISK;
LOAD MYSQL SERVERS TO RUNTIME;
SAVE MYSQL SERVERS TO DISK;
LOAD MYSQL USERS TO RUNTIME;
SAVE MYSQL USERS TO DISK;
LOAD MYSQL QUERY RULES TO RUNTIME;
SAVE MYSQL QUERY RULES TO DISK;
