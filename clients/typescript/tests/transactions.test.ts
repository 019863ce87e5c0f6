/** Reads, writes and conflicts. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import {
  Client,
  ConflictError,
  InvalidError,
  type Isolation,
  type ScanOptions,
  TooLargeError,
  type Transaction,
} from "kiva-client";
import { collect, setUp } from "./fixtures.js";

const padded = (number: number) => `${number}`.padStart(3, "0");

test("a transaction reads its own writes as they are committed", async (t) => {
  const { client, prefix, proxy, store } = await setUp(t);
  await store({ gone: 1n, sum: 2n ** 60n, low: 5n, high: 5n });
  const binary = Buffer.concat([Buffer.from(prefix), Buffer.of(255, 0)]);
  const keys = [...["gone", "sum", "low", "high", "new", "é"].map((it) => prefix + it), binary];
  const texts = [`${2n ** 60n + 1n}`, "-3", "5", "7", ""];
  const expected = [undefined, ...texts.map((it) => Buffer.from(it)), Buffer.of(128)];
  const seen = await client.run((txn) => {
    txn.delete(`${prefix}gone`);
    txn.add(`${prefix}sum`, 3n);
    txn.add(`${prefix}sum`, -2n);
    txn.min(`${prefix}low`, -3n);
    txn.max(`${prefix}high`, 4n);
    txn.min(`${prefix}new`, 7n);
    txn.put(`${prefix}é`, "");
    txn.put(binary, Uint8Array.of(128));
    return txn.getMany(keys);
  });
  assert.deepEqual(seen, expected);
  assert.deepEqual(await client.snapshot().getMany(keys), expected);
  assert.deepEqual(proxy.methods, ["get", "commit", "get"]);
  assert.equal(proxy.connections, 1);
});

test("an addition conflicts only if its key was read", async (t) => {
  const { client, prefix, store } = await setUp(t);
  const scan = async (txn: Transaction, limit: number) =>
    (await collect(txn.scan({ prefix, limit }))).at(-1)?.value;
  const cases: [(txn: Transaction) => Promise<Buffer | undefined>, bigint][] = [
    [(txn) => txn.get(`${prefix}stock`), 0n],
    [(txn) => scan(txn, 2), 0n],
    [(txn) => txn.get(`${prefix}other`), -1n],
    [(txn) => scan(txn, 1), -1n],
  ];
  for (const [read, expected] of cases) {
    await store({ stock: 1n, other: 1n });
    await client.run(async (txn) => {
      if (`${await read(txn)}` !== "1") return;
      await store({ stock: 0n, other: 0n });
      txn.add(`${prefix}stock`, -1n);
    });
    assert.equal(await client.snapshot().getBigInt(`${prefix}stock`), expected);
  }
});

test("a commit timestamp is readable only after the commit", async (t) => {
  const { client, prefix } = await setUp(t);
  const txn = await client.run(async (txn) => {
    txn.putCommitTs(prefix);
    await assert.rejects(txn.get(prefix), InvalidError);
    return txn;
  });
  assert.equal(await client.snapshot().getBigInt(prefix), txn.commitTs);
  assert.throws(() => txn.put(prefix, "too late"), InvalidError);
});

test("a snapshot keeps one timestamp, also for concurrent first reads", async (t) => {
  const { client, prefix, proxy, store } = await setUp(t);
  await store({ a: "old" });
  const snapshot = client.snapshot();
  await Promise.all([snapshot.get(`${prefix}b`), collect(snapshot.scan({ prefix }))]);
  const sent = proxy.fields.map((fields) => fields.start_ts);
  assert.deepEqual(sent, [undefined, undefined, `${snapshot.startTs}`]);
  await store({ a: "new" });
  assert.equal(`${await snapshot.get(`${prefix}a`)}`, "old");
  assert.equal(`${await client.snapshot(snapshot.startTs).get(`${prefix}a`)}`, "old");
});

test("scans agree with a map across pages", async (t) => {
  const { client, prefix, store } = await setUp(t);
  let seed = 1;
  const below = (end: number) => {
    seed = (seed * 48271) % 2147483647;
    return seed % end;
  };
  const model = new Map(Array.from({ length: 300 }, (_, it) => [padded(2 * it), BigInt(it)]));
  await store(Object.fromEntries(model));
  await client.run(async (txn) => {
    for (let round = 0; round < 60; round++) {
      const name = padded(below(610));
      if (below(2)) {
        txn.delete(prefix + name);
        model.delete(name);
      } else {
        txn.add(prefix + name, 1000n);
        model.set(name, (model.get(name) ?? 0n) + 1000n);
      }
      const start = padded(below(200));
      const end = padded(150 + below(470));
      const reverse = below(2) === 0;
      const limit = [undefined, undefined, 0, 1, 128, 150][below(6)];
      const names = [...model.keys()].filter((it) => start <= it && it < end).sort();
      const scan = txn.scan({ start: prefix + start, end: prefix + end, reverse, limit });
      assert.deepEqual(
        (await collect(scan)).map(({ key, value }) => `${key}=${value}`),
        (reverse ? names.reverse() : names)
          .slice(0, limit)
          .map((it) => `${prefix}${it}=${model.get(it)}`),
      );
    }
  });
});

test("a prefix may end with the largest byte", async (t) => {
  const { client, prefix } = await setUp(t);
  const key = (...bytes: number[]) => Buffer.concat([Buffer.from(prefix), Buffer.from(bytes)]);
  const keys = [key(1, 254), key(1, 255), key(1, 255, 255), key(2)];
  await client.run((txn) => keys.map((it) => txn.put(it, "")));
  const pairs = await collect(client.snapshot().scan({ prefix: key(1, 255) }));
  assert.deepEqual(
    pairs.map((pair) => pair.key),
    keys.slice(1, 3),
  );
});

test("a serializable transaction conflicts with the keys and pages that it has read", async (t) => {
  const { client, prefix, store } = await setUp(t);
  await store(Object.fromEntries(Array.from({ length: 300 }, (_, it) => [padded(it), ""])));
  const get = (name: string) => (txn: Transaction) => txn.get(prefix + name);
  const scan = (options: ScanOptions) => (txn: Transaction) =>
    txn.scan({ prefix, ...options }).next();
  const cases: [(txn: Transaction) => Promise<unknown>, string, Isolation, number][] = [
    [scan({}), "127", "serializable", 2],
    [scan({}), "127+", "serializable", 1],
    [scan({ reverse: true }), "172", "serializable", 2],
    [scan({ reverse: true }), "171+", "serializable", 1],
    [scan({ limit: 2 }), "001+", "serializable", 1],
    [scan({ limit: 2 }), "000+", "serializable", 2],
    [get("a"), "a", "snapshot", 1],
    [get("b"), "b", "serializable", 2],
  ];
  for (const [read, name, isolation, expected] of cases) {
    let attempts = 0;
    const body = async (txn: Transaction) => {
      await read(txn);
      if (++attempts === 1) await store({ [name]: "rival" });
      txn.put(`result/${prefix}`, "done");
    };
    await client.run(body, { isolation });
    assert.equal(attempts, expected, name);
  }
});

test("a retry that fails or only reads releases its reservation", async (t) => {
  const { client, prefix, proxy, store, stored } = await setUp(t);
  const body = async (txn: Transaction) => {
    const value = await txn.getBigInt(`${prefix}a`);
    if (value === 1n) return;
    txn.put(`${prefix}a`, -1n);
    if (value === 3n) throw new RangeError();
    await store({ a: value + 1n });
  };
  await client.run(body);
  await store({ a: 2n });
  await assert.rejects(client.run(body), RangeError);
  const methods = ["get", "commit", "begin", "get", "commit"];
  assert.deepEqual(proxy.methods, [...methods, ...methods]);
  for (const begin of [2, 7]) {
    assert.ok(proxy.fields[begin]?.retry);
    assert.deepEqual(proxy.fields[begin + 2], { ...proxy.fields[begin], mutations: [] });
  }
  assert.equal(await stored("a"), "3");
});

test("the timeout of a run counts the time in its body", async (t) => {
  const { client, prefix, store, stored } = await setUp(t);
  let attempts = 0;
  t.mock.method(performance, "now", () => attempts * 100_000);
  const body = async (txn: Transaction) => {
    await txn.get(`${prefix}a`);
    await store({ a: "rival" });
    txn.put(`${prefix}a`, "own");
    attempts++;
  };
  await assert.rejects(client.run(body), ConflictError);
  assert.equal(attempts, 1);
  await assert.rejects(client.run(body, { timeoutMs: 150_000 }), ConflictError);
  assert.equal(attempts, 3);
  assert.equal(await stored("a"), "rival");
});

test("a scan is named for the reservation under any isolation", async (t) => {
  const { client, prefix, proxy } = await setUp(t);
  await client.run(async (txn) => {
    await collect(txn.scan({ prefix, limit: 1 }));
    txn.put(`${prefix}a`, "own");
  });
  const commit = proxy.fields.at(-1) as { reads: unknown[]; scanned?: unknown[] };
  assert.deepEqual([commit.reads, commit.scanned?.length], [[], 1]);
});

test("rivals lose no update", async (t) => {
  const { rival, prefix, stored } = await setUp(t);
  const increment = async (txn: Transaction) => txn.put(prefix, (await txn.getBigInt(prefix)) + 1n);
  await Promise.all(Array.from({ length: 24 }, () => rival.run(increment)));
  assert.equal(await stored(""), "24");
});

test("large values pass, and refusals have their types", async (t) => {
  const { rival, prefix } = await setUp(t);
  const value = randomBytes(300_000);
  await rival.run((txn) => txn.put(prefix, value));
  assert.deepEqual(await rival.snapshot().get(prefix), value);
  const refusals: [(txn: Transaction) => unknown, typeof InvalidError][] = [
    [(txn) => txn.add(prefix, 1n), InvalidError],
    [(txn) => txn.add(`${prefix}b`, 2n ** 63n), InvalidError],
    [(txn) => txn.scan(prefix as ScanOptions), InvalidError],
    [(txn) => txn.put(prefix, Buffer.alloc(20 << 20)), TooLargeError],
  ];
  for (const [body, kind] of refusals) await assert.rejects(rival.run(body), kind);
  for (const addresses of ["", "localhost", "https://localhost:1", "localhost:99999"]) {
    assert.throws(() => new Client(addresses), InvalidError);
  }
});
