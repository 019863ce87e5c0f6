/**
 * Measures this process's CPU time for a call of Kiva and of PostgreSQL, for `cargo xtask figures`.
 *
 * Arguments: Kiva's address, PostgreSQL's port, rounds, and the seconds of each. Prints a line for
 * each call and round: its name, and the microseconds with Kiva and with PostgreSQL.
 */

import { randomBytes } from "node:crypto";
import { Client } from "kiva-client";
import pg from "pg";

type Call = (key: string) => Promise<unknown>;

const KEYS = Array.from({ length: 1000 }, (_, n) => `${n}`.padStart(16, "0"));
const VALUE = randomBytes(256);

const [address = "", port, rounds, seconds] = process.argv.slice(2);
const kiva = new Client(address);
const postgres = new pg.Client({ host: "127.0.0.1", port: Number(port), user: "postgres" });
await postgres.connect();

const upsert = "INSERT INTO kv VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = $2";
const calls: Record<string, Call[]> = {
  put: [(key) => kiva.put(key, VALUE), (key) => postgres.query(upsert, [key, VALUE])],
  get: [(key) => kiva.get(key), (key) => postgres.query("SELECT v FROM kv WHERE k = $1", [key])],
};

async function cpuUs(call: Call): Promise<number> {
  const end = performance.now() + 1000 * Number(seconds);
  const before = process.cpuUsage();
  let count = 0;
  for (; performance.now() < end; count += KEYS.length) {
    for (const key of KEYS) await call(key);
  }
  const { user, system } = process.cpuUsage(before);
  return (user + system) / count;
}

for (const [name, systems] of Object.entries(calls)) {
  // V8 optimises a function only after some thousand calls.
  for (const call of systems) for (const key of Array(5).fill(KEYS).flat()) await call(key);
  for (let round = 0; round < Number(rounds); round++) {
    const figures = [];
    for (const call of systems) figures.push(await cpuUs(call));
    console.log([`µs of CPU for a ${name}: Node; pg`, ...figures].join("\t"));
  }
}
await postgres.end();
