"""Writes rows with PyMySQL and SQLAlchemy's pool until SIGTERM. README.md describes the arguments and the output."""

import itertools
import os
import signal
import sys
import threading

import pymysql
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.exc import SQLAlchemyError

POOL_SIZE = 3
INTERVAL_S = 0.04
RETRY_S = 0.002
INSERT = text(
    "INSERT INTO driver_rows (worker, seq, zone, server, at)"
    " VALUES (:worker, :seq, @@session.time_zone, @@server_id, NOW(6))"
)
AUTOCOMMIT = text("SET autocommit = :enabled")
READ_BACK = text("SELECT seq FROM driver_rows WHERE id = LAST_INSERT_ID() AND worker = :worker")


def output(line: str) -> None:
    """Prints a line in one write, so that the lines of different threads do not mix."""
    os.write(sys.stdout.fileno(), (line.replace("\n", " ") + "\n").encode())


def error_code(error: Exception) -> int:
    """Returns the server's or the driver's error number, or 0."""
    cause = error.__cause__ or error
    return cause.args[0] if cause.args and isinstance(cause.args[0], int) else 0


def open_pool(name: str, port: int, ca_file: str | None) -> Engine:
    def connect() -> pymysql.Connection:
        connection = pymysql.connect(
            host="127.0.0.1",
            port=port,
            user="app",
            password=os.environ["MYSQL_PWD"],
            database="app",
            ssl={"ca": ca_file} if ca_file else None,
            ssl_disabled=not ca_file,
            init_command="SET time_zone = '+03:00'",
        )
        output(f"connect {name}")
        return connection

    return create_engine("mysql+pymysql://", creator=connect, pool_size=POOL_SIZE, max_overflow=0)


def use_all_connections(pool: Engine) -> None:
    """Runs a query on every connection, which fills the pool and reveals idle connections that were closed."""
    for connection in [pool.connect() for _ in range(POOL_SIZE)]:
        with connection:
            connection.execute(text("SELECT 1"))


def write_row(pool: Engine, worker: str, seq: int) -> None:
    with pool.begin() as connection:
        # With SQLAlchemy's own option, the pool loses a slot if a connection fails while the option is reset.
        connection.execute(AUTOCOMMIT, {"enabled": int(worker.endswith("/autocommit"))})
        connection.execute(INSERT, {"worker": worker, "seq": seq})
        if connection.scalar(READ_BACK, {"worker": worker}) != seq:
            raise SQLAlchemyError(f"LAST_INSERT_ID() does not identify row {seq}")


def work(pool: Engine, worker: str, stopping: threading.Event) -> None:
    rows = 0
    for seq in itertools.count(1):
        try:
            write_row(pool, worker, seq)
            rows += 1
            delay = INTERVAL_S
        except (SQLAlchemyError, pymysql.MySQLError) as error:
            output(f"error {worker} {error_code(error)} {error}")
            delay = RETRY_S
        if stopping.wait(delay):
            break
    output(f"rows {worker} {rows}")


def main() -> None:
    port, ca_file = int(sys.argv[1]), sys.argv[2]
    stop_signals = {signal.SIGTERM, signal.SIGINT}
    signal.pthread_sigmask(signal.SIG_BLOCK, stop_signals)
    stopping = threading.Event()
    ca_files = {"pymysql/plain/text": None, "pymysql/tls/text": ca_file}
    pools = {name: open_pool(name, port, ca) for name, ca in ca_files.items()}
    workers: list[threading.Thread] = []
    for name, pool in pools.items():
        use_all_connections(pool)
        for mode in ("autocommit", "transactions"):
            workers.append(threading.Thread(target=work, args=(pool, f"{name}/{mode}", stopping)))
    for worker in workers:
        worker.start()
    signal.sigwait(stop_signals)
    stopping.set()
    for worker in workers:
        worker.join()
    for name, pool in pools.items():
        try:
            use_all_connections(pool)
        except SQLAlchemyError as error:
            output(f"error {name} {error_code(error)} {error}")


if __name__ == "__main__":
    main()
