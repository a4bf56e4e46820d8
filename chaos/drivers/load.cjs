// Writes rows with mysql2 and its pool until SIGTERM. README.md describes the arguments and the output.

const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const mysql = require("mysql2/promise");

const POOL_SIZE = 3;
const INTERVAL_MS = 40;
const RETRY_MS = 2;
const INSERT =
  "INSERT INTO driver_rows (worker, seq, zone, server, at) VALUES (?, ?, @@session.time_zone, @@server_id, NOW(6))";
const READ_BACK = "SELECT seq FROM driver_rows WHERE id = LAST_INSERT_ID() AND worker = ?";

const [port, caFile] = process.argv.slice(2);
let stopping = false;

/** @param {string} worker @param {unknown} error */
function report(worker, error) {
  const code = error instanceof Error && "errno" in error ? error.errno : 0;
  console.log(`error ${worker} ${code} ${String(error).replaceAll("\n", " ")}`);
}

/** @param {string} name @param {boolean} tls */
function openPool(name, tls) {
  const pool = mysql.createPool({
    host: "127.0.0.1",
    port: Number(port),
    user: "app",
    password: process.env.MYSQL_PWD,
    database: "app",
    connectionLimit: POOL_SIZE,
    ssl: tls ? { ca: readFileSync(caFile) } : undefined,
  });
  pool.pool.on("connection", (connection) => {
    console.log(`connect ${name}`);
    connection.query("SET time_zone = '+03:00'", (error) => error && report(name, error));
  });
  return pool;
}

/**
 * Runs a query on every connection, which fills the pool and reveals idle connections that were closed.
 * @param {mysql.Pool} pool
 */
async function useAllConnections(pool) {
  const connections = await Promise.all(Array.from({ length: POOL_SIZE }, () => pool.getConnection()));
  for (const connection of connections) {
    await connection.query("SELECT 1");
    connection.release();
  }
}

/** @typedef {{ name: string, prepared: boolean, inTransaction: boolean }} Worker */

/** @param {mysql.Pool} pool @param {Worker} worker @param {number} seq */
async function writeRow(pool, { name, prepared, inTransaction }, seq) {
  const connection = await pool.getConnection();
  /** @param {string} sql @param {(string | number)[]} values */
  const run = (sql, values) => (prepared ? connection.execute(sql, values) : connection.query(sql, values));
  try {
    if (inTransaction) await connection.beginTransaction();
    await run(INSERT, [name, seq]);
    const [found] = await run(READ_BACK, [name]);
    if (/** @type {mysql.RowDataPacket[]} */ (found)[0]?.seq !== seq) {
      throw new Error(`LAST_INSERT_ID() does not identify row ${seq}`);
    }
    if (inTransaction) await connection.commit();
  } catch (error) {
    connection.destroy();
    throw error;
  }
  connection.release();
}

/** @param {mysql.Pool} pool @param {Worker} worker */
async function work(pool, worker) {
  let rows = 0;
  for (let seq = 1; !stopping; seq++) {
    try {
      await writeRow(pool, worker, seq);
      rows++;
      await sleep(INTERVAL_MS);
    } catch (error) {
      report(worker.name, error);
      await sleep(RETRY_MS);
    }
  }
  console.log(`rows ${worker.name} ${rows}`);
}

/** @param {boolean} tls @param {boolean} prepared */
async function runPool(tls, prepared) {
  const name = `mysql2/${tls ? "tls" : "plain"}/${prepared ? "prepared" : "text"}`;
  const pool = openPool(name, tls);
  await useAllConnections(pool);
  await Promise.all([
    work(pool, { name: `${name}/autocommit`, prepared, inTransaction: false }),
    work(pool, { name: `${name}/transactions`, prepared, inTransaction: true }),
  ]);
  await useAllConnections(pool).catch((error) => report(name, error));
  await pool.end();
}

for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => (stopping = true));
for (const tls of [false, true]) for (const prepared of [false, true]) runPool(tls, prepared);
