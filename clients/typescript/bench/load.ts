/**
 * Measures what many reads and watches cost, for `cargo xtask figures`. Needs Linux.
 *
 * Arguments: a store's address, its process id, its memory budget in MiB, rounds, and the seconds of
 * each. Prints a line for each measurement: its name, its figure, and the figure to compare with.
 */

import { readdirSync, readFileSync } from "node:fs";
import http2 from "node:http2";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "kiva-client";

const [address = "", pid, budgetMiB, rounds, seconds] = process.argv.slice(2);
const maxConnections = 64;
const client = new Client(address, { maxConnections });

const prefixes = (count: number) => Array.from({ length: count }, (_, n) => `watched/${n}/`);
const report = (...fields: unknown[]) => console.log(fields.join("\t"));
const storeFile = (name: string) => readFileSync(`/proc/${pid}/${name}`, "utf8");

/** Returns the store's share of a core in percent. Ticks would be too coarse for an idle one. */
async function storeCpu(): Promise<number> {
  const files = readdirSync(`/proc/${pid}/task`).map((thread) => `task/${thread}/schedstat`);
  const usedNs = () => files.reduce((sum, file) => sum + Number.parseInt(storeFile(file), 10), 0);
  const before = usedNs();
  await sleep(1000 * Number(seconds));
  return (usedNs() - before) / 1e7 / Number(seconds);
}

async function socketsOfReads(count: number): Promise<number> {
  const files = () => readdirSync("/proc/self/fd").length;
  const before = files();
  await Promise.all(prefixes(count).map((key) => client.get(key)));
  return files() - before;
}

/** Each of these watches has a connection of its own. */
async function cpuOfWatches(count: number): Promise<number> {
  const watches = prefixes(count).map((prefix) => client.watch({ prefix }));
  // The first events come from each watch's own reads.
  for (let event = 0; event < 3; event++) await Promise.all(watches.map((it) => it.next()));
  const cpu = await storeCpu();
  await Promise.all(watches.map((it) => it.return()));
  return cpu;
}

/** Watch that notes its progress. */
interface Watch {
  /** Physical time of the last resolved timestamp, in Unix milliseconds. */
  resolvedMs: number;
  commits: number;
}

function startWatch(session: http2.ClientHttp2Session, prefix: string): Promise<Watch> {
  const stream = session.request({ ":method": "POST", ":path": "/kiva/v1/txn/watch" });
  stream.end(JSON.stringify({ range: { prefix } }));
  const watch = { resolvedMs: 0, commits: 0 };
  return new Promise((started) => {
    createInterface(stream).on("line", (line) => {
      // The end of the measurement may cut a line short.
      if (session.destroyed) return;
      const { type, ts, error } = JSON.parse(line);
      if (error) throw new Error(error);
      if (type === "commit") watch.commits++;
      if (type === "resolved") {
        watch.resolvedMs = Number(ts) / 2 ** 18;
        started(watch);
      }
    });
  });
}

const putAll = (keys: string[], size: number) =>
  client.run((txn) => {
    for (const key of keys) txn.put(key, Buffer.alloc(size, "v"));
  });

/** Writes 1,500 keys a second for 15 seconds, and returns the seconds that the last watch lags. */
async function lagUnderWrites(watches: Watch[]): Promise<number> {
  const anyKey = () => `watched/${Math.floor(Math.random() * watches.length)}/`;
  for (const end = Date.now() + 15_000; Date.now() < end; ) {
    await Promise.all([putAll(Array.from({ length: 150 }, anyKey), 16), sleep(100)]);
  }
  return (Date.now() - Math.min(...watches.map((it) => it.resolvedMs))) / 1000;
}

/** Uses streams of HTTP/2, because as many connections would need a higher limit of open files. */
async function measureManyWatches(): Promise<void> {
  const session = http2.connect(`http://${address}`, { maxSessionMemory: 1024 });
  const keys = prefixes(10_000);
  const watches = await Promise.all(keys.map((prefix) => startWatch(session, prefix)));
  const before = await lagUnderWrites(watches);
  // More than a shared round takes, so most watches have to catch up by themselves.
  await putAll(keys, 700);
  const after = await lagUnderWrites(watches);
  if (watches.some((it) => it.commits === 0)) throw new Error("a watch has not seen the burst");
  session.destroy();
  const peakMiB = Number(/VmHWM:\s*(\d+)/.exec(storeFile("status"))?.[1]) / 1024;
  report("MiB of a store with 10,000 watches; its budget", peakMiB, budgetMiB);
  report("their lag in s: 15 s after a burst; before it", after, before);
}

report("sockets for 2,000 concurrent reads; the bound", await socketsOfReads(2000), maxConnections);
for (let round = 0; round < Number(rounds); round++) {
  const one = await cpuOfWatches(1);
  report("% of a core in a store: 250 idle watches; one", await cpuOfWatches(250), one);
}
await measureManyWatches();
