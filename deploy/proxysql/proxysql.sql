-- ProxySQL in front of `quorate proxy`, for pooling and query rules (docs/deploy/applications.md).
-- UNTESTED: these statements for ProxySQL's admin interface have not been run. Try a failover and a switchover with them before
-- you rely on them.
--   mysql --skip-comments -h 127.0.0.1 -P 6032 -u admin -p <proxysql.sql
--
-- They expect this proxy on the same host:
--   quorate proxy --listen 127.0.0.1:3306=orders --listen 127.0.0.1:3307=orders:replicas,max-lag=5s,or-primary
--
-- Hostgroup 10 is the primary, and hostgroup 20 serves reads. Do not add `mysql_replication_hostgroups` or the servers
-- themselves. ProxySQL would then write to every writable server, including a replaced primary that no node can fence.

-- If the servers require TLS, also set `use_ssl` to 1.
INSERT INTO mysql_servers (hostgroup_id, hostname, port) VALUES
  (10, '127.0.0.1', 3306),
  (20, '127.0.0.1', 3307);

-- The applications' accounts, which must exist on the servers with the same passwords. A transaction stays in one hostgroup.
INSERT INTO mysql_users (username, password, default_hostgroup, transaction_persistent) VALUES
  ('app', '...', 10, 1),
  ('app_reader', '...', 20, 1);

-- The statements of `app` go to the primary, except for reads that accept lag and say so: SELECT /* replica */ ...
-- Locking reads always go to the primary.
INSERT INTO mysql_query_rules (rule_id, active, username, match_pattern, destination_hostgroup, apply) VALUES
  (10, 1, 'app', '\s(FOR\s+UPDATE|FOR\s+SHARE|LOCK\s+IN\s+SHARE\s+MODE)', 10, 1),
  (20, 1, 'app', '^\s*SELECT\s+/\* replica \*/', 20, 1);

-- Quorate watches the servers. ProxySQL's own checks would shun the only server of a hostgroup during a failover.
SET mysql-monitor_enabled = 'false';

-- A statement whose connection is closed may have committed, so it must not be sent again.
SET mysql-query_retries_on_failure = 0;

-- `quorate proxy` holds a new connection for up to 10 s while there is no primary.
SET mysql-connect_timeout_server = 15000;
SET mysql-connect_timeout_server_max = 30000;

LOAD MYSQL VARIABLES TO RUNTIME;
SAVE MYSQL VARIABLES TO DISK;
LOAD MYSQL SERVERS TO RUNTIME;
SAVE MYSQL SERVERS TO DISK;
LOAD MYSQL USERS TO RUNTIME;
SAVE MYSQL USERS TO DISK;
LOAD MYSQL QUERY RULES TO RUNTIME;
SAVE MYSQL QUERY RULES TO DISK;
