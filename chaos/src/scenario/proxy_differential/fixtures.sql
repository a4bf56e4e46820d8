# One statement per line. A heading names the schemas in which its statements run.

[plain coded exotic]
CREATE TABLE digits (n INT PRIMARY KEY)
INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)
CREATE TABLE loose (n INT) ENGINE=MyISAM
CREATE TABLE notes (id BIGINT AUTO_INCREMENT PRIMARY KEY, owner INT, note VARCHAR(30), KEY (owner)) AUTO_INCREMENT=9000000
CREATE TABLE seen LIKE notes
CREATE TABLE marked LIKE notes
ALTER TABLE seen AUTO_INCREMENT=200000000
ALTER TABLE marked AUTO_INCREMENT=300000000
CREATE VIEW evens AS SELECT n FROM digits WHERE n % 2 = 0

[plain exotic]
# With a cache, only the session that refills it would get a GTID.
mariadb: CREATE SEQUENCE ids NOCACHE

[spare]
CREATE TABLE digits (n INT PRIMARY KEY)
INSERT INTO digits VALUES (70), (71)
CREATE FUNCTION two() RETURNS INT DETERMINISTIC RETURN 2

[guarded]
CREATE TABLE digits (n INT)

[coded exotic]
CREATE FUNCTION assign() RETURNS INT NO SQL RETURN @a := 5
CREATE FUNCTION recall() RETURNS CHAR(9) NO SQL RETURN @a
CREATE FUNCTION take_lock() RETURNS INT NO SQL RETURN GET_LOCK(CONCAT(UUID(), ''), 0)
CREATE FUNCTION widen() RETURNS INT NO SQL BEGIN SET div_precision_increment = 9; RETURN 1; END
CREATE FUNCTION has_id() RETURNS INT NO SQL RETURN LAST_INSERT_ID() > 0
CREATE TRIGGER see BEFORE INSERT ON seen FOR EACH ROW SET NEW.note = CONCAT_WS(',', @a, LAST_INSERT_ID() > 0)
CREATE TRIGGER mark BEFORE INSERT ON marked FOR EACH ROW CASE NEW.note WHEN 'assign' THEN SET NEW.note = (@a := 'x'); WHEN 'into' THEN SELECT '' INTO @a; WHEN 'lock' THEN SET NEW.note = GET_LOCK(CONCAT(UUID(), ''), 0); WHEN 'set' THEN SET lc_time_names = 'fr_FR'; WHEN 'fail' THEN SET lc_time_names = 'it_IT'; SIGNAL SQLSTATE '45000'; ELSE SET NEW.note = 'plain'; END CASE
CREATE PROCEDURE one() SELECT 1
CREATE PROCEDURE several() BEGIN SELECT 1; SELECT n FROM digits; DO CAST('x' AS SIGNED); END
CREATE PROCEDURE total() BEGIN DECLARE v INT; DECLARE c CURSOR FOR SELECT n FROM digits; OPEN c; FETCH c INTO v; SELECT v; CLOSE c; SELECT CONCAT('sum ', v); END
CREATE PROCEDURE fails() BEGIN SELECT 1; SIGNAL SQLSTATE '45000'; END
CREATE PROCEDURE give(OUT v INT) SET v = 4
CREATE PROCEDURE page() SELECT SQL_CALC_FOUND_ROWS a.n FROM digits a, digits b, digits c, evens d ORDER BY 1 LIMIT 2
CREATE PROCEDURE add_note(me INT) INSERT INTO notes (owner, note) VALUES (me, 'called')
CREATE PROCEDURE make_table() CREATE TEMPORARY TABLE scratch (n INT)
CREATE PROCEDURE make_table_and_fail() BEGIN CALL make_table(); SIGNAL SQLSTATE '45000'; END
CREATE PROCEDURE set_zone() SET time_zone = '+05:00'
CREATE PROCEDURE fix_time() SET timestamp = 1000000000
CREATE PROCEDURE next_read_only() SET TRANSACTION READ ONLY
CREATE PROCEDURE open_transaction() START TRANSACTION
CREATE PROCEDURE save() SAVEPOINT here

[exotic]
CREATE VIEW assigning AS SELECT assign() v
CREATE VIEW locking AS SELECT GET_LOCK(CONCAT(UUID(), ''), 0) v
CREATE VIEW widening AS SELECT widen() v
CREATE VIEW counts AS SELECT ROW_COUNT() r, FOUND_ROWS() f
CREATE PROCEDURE prepare_one() PREPARE one FROM 'SELECT 1'
CREATE DEFINER = exotic PROCEDURE report() SELECT ROW_COUNT(), FOUND_ROWS()
mariadb: CREATE TABLE numbered (id BIGINT DEFAULT (NEXT VALUE FOR ids))
mariadb: CREATE TABLE items (owner INT, of_id BIGINT DEFAULT (PREVIOUS VALUE FOR ids), KEY (owner))
mariadb: CREATE FUNCTION has_number() RETURNS INT NO SQL RETURN LASTVAL(ids) IS NOT NULL

[packaged]
mariadb: SET sql_mode = ORACLE
mariadb: CREATE PACKAGE counter AS FUNCTION bump RETURN INT; END
mariadb: CREATE PACKAGE BODY counter AS n INT := 0; FUNCTION bump RETURN INT AS BEGIN n := n + 1; RETURN n; END; END
mariadb: SET sql_mode = DEFAULT

[app]
# `plain` has no stored code of its own. `owner` and `exotic` can read their triggers and views, and `blind` cannot.
# On MySQL, `plain` and `ungranted` may not count their user variables. On MariaDB, `ungranted` has a package.
GRANT ALL ON plain.* TO plain
GRANT ALL ON coded.* TO owner, ungranted
GRANT SELECT, INSERT, UPDATE, DELETE, EXECUTE ON coded.* TO blind
GRANT ALL ON exotic.* TO exotic
GRANT SELECT, EXECUTE ON spare.* TO plain, owner, ungranted, blind, exotic
mysql: GRANT SELECT ON performance_schema.user_variables_by_thread TO owner, blind, exotic
mysql: /*!80020 GRANT SHOW_ROUTINE ON *.* TO exotic */
mariadb: GRANT EXECUTE ON packaged.* TO ungranted
mysql: /*!80000 CREATE ROLE reader */
mysql: /*!80000 GRANT SELECT ON guarded.* TO reader */
mysql: /*!80000 GRANT reader TO plain, owner, exotic */
mariadb: CREATE ROLE reader
mariadb: GRANT SELECT ON guarded.* TO reader
mariadb: GRANT reader TO plain, owner, exotic
