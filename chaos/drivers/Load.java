// Writes rows with MariaDB Connector/J and HikariCP until SIGTERM. README.md describes the arguments and the output.

import com.zaxxer.hikari.HikariConfig;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.mariadb.jdbc.MariaDbDataSource;

public final class Load {
  private static final int POOL_SIZE = 3;
  private static final long INTERVAL_MS = 40;
  private static final long RETRY_MS = 2;
  private static final String INSERT =
      "INSERT INTO driver_rows (worker, seq, zone, server, at)"
          + " VALUES (?, ?, @@session.time_zone, @@server_id, NOW(6))";
  private static final String READ_BACK =
      "SELECT seq FROM driver_rows WHERE id = LAST_INSERT_ID() AND worker = ?";

  private static volatile boolean stopping;

  private Load() {}

  public static void main(String[] args) throws SQLException {
    Map<String, HikariDataSource> pools = new LinkedHashMap<>();
    for (boolean tls : new boolean[] {false, true}) {
      for (boolean prepared : new boolean[] {false, true}) {
        String name = "jdbc/" + (tls ? "tls" : "plain") + "/" + (prepared ? "prepared" : "text");
        String url = "jdbc:mariadb://127.0.0.1:" + args[0] + "/app?useServerPrepStmts=" + prepared
            + (tls ? "&useSsl=true&serverSslCert=" + args[1] : "&allowPublicKeyRetrieval=true");
        pools.put(name, openPool(name, url));
      }
    }
    List<Thread> workers = new ArrayList<>();
    for (Map.Entry<String, HikariDataSource> pool : pools.entrySet()) {
      useAllConnections(pool.getValue());
      workers.add(new Thread(() -> work(pool.getKey() + "/autocommit", pool.getValue(), false)));
      workers.add(new Thread(() -> work(pool.getKey() + "/transactions", pool.getValue(), true)));
    }
    Runtime.getRuntime().addShutdownHook(new Thread(() -> stop(workers, pools)));
    workers.forEach(Thread::start);
  }

  private static HikariDataSource openPool(String name, String url) {
    HikariConfig config = new HikariConfig();
    config.setDataSource(new MariaDbDataSource(url) {
      @Override
      public Connection getConnection(String user, String password) throws SQLException {
        Connection connection = super.getConnection(user, password);
        System.out.println("connect " + name);
        return connection;
      }
    });
    config.setUsername("app");
    config.setPassword(System.getenv("MYSQL_PWD"));
    config.setMaximumPoolSize(POOL_SIZE);
    config.setConnectionInitSql("SET time_zone = '+03:00'");
    return new HikariDataSource(config);
  }

  /** Runs a query on every connection, which fills the pool and reveals idle connections that were closed. */
  private static void useAllConnections(HikariDataSource pool) throws SQLException {
    List<Connection> connections = new ArrayList<>();
    while (connections.size() < POOL_SIZE) {
      connections.add(pool.getConnection());
    }
    for (Connection connection : connections) {
      try (connection; Statement statement = connection.createStatement()) {
        statement.execute("SELECT 1");
      }
    }
  }

  private static void work(String worker, HikariDataSource pool, boolean inTransaction) {
    long rows = 0;
    for (long seq = 1; !stopping; seq++) {
      long delay = INTERVAL_MS;
      try (Connection connection = pool.getConnection()) {
        writeRow(connection, worker, seq, inTransaction);
        rows++;
      } catch (SQLException error) {
        report(worker, error.getErrorCode() + " " + error.getMessage());
        delay = RETRY_MS;
      }
      try {
        Thread.sleep(delay);
      } catch (InterruptedException interrupted) {
        break;
      }
    }
    System.out.println("rows " + worker + " " + rows);
  }

  private static void writeRow(Connection connection, String worker, long seq, boolean inTransaction)
      throws SQLException {
    connection.setAutoCommit(!inTransaction);
    try (PreparedStatement insert = connection.prepareStatement(INSERT);
        PreparedStatement readBack = connection.prepareStatement(READ_BACK)) {
      insert.setString(1, worker);
      insert.setLong(2, seq);
      insert.executeUpdate();
      readBack.setString(1, worker);
      try (ResultSet row = readBack.executeQuery()) {
        if (!row.next() || row.getLong(1) != seq) {
          throw new SQLException("LAST_INSERT_ID() does not identify row " + seq);
        }
      }
    }
    if (inTransaction) {
      connection.commit();
    }
  }

  private static void stop(List<Thread> workers, Map<String, HikariDataSource> pools) {
    stopping = true;
    try {
      for (Thread worker : workers) {
        worker.join();
      }
      for (HikariDataSource pool : pools.values()) {
        useAllConnections(pool);
      }
    } catch (SQLException | InterruptedException error) {
      report("jdbc", "0 " + error);
    }
  }

  private static void report(String worker, String message) {
    System.out.println("error " + worker + " " + message.replace('\n', ' '));
  }
}
