/** Short calls, codecs, and the mistakes of programs without a type checker. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, InvalidError, json, Subspace } from "kiva-client";
import { ADDRESSES, collect, setUp } from "./fixtures.js";

test("a client reads and writes tuples and JSON by itself", async (t) => {
  const { prefix, rival } = await setUp(t);
  const client = new Client(ADDRESSES, { codec: json });
  const own = new Subspace([prefix]);
  for (const id of [10, 9, 8]) await client.put([prefix, id], { id, name: "é" });
  await client.put([`${prefix}\0`, 1], "outside");
  await client.delete(own.at(8));
  await client.put(own.at("count"), 1);
  await client.add(own.at("count"), -1);
  assert.equal(await client.get(own.at("count")), 0);
  assert.equal(await client.get(own.at(8)), undefined);
  assert.equal(`${await rival.get(own.at(9))}`, '{"id":9,"name":"é"}');
  const pairs = await collect(client.scan({ prefix: [prefix] }));
  const expected = [
    ["count", 0],
    [9, { id: 9, name: "é" }],
    [10, { id: 10, name: "é" }],
  ];
  assert.deepEqual(
    pairs.map(({ key, value }) => [...own.unpack(key), value]),
    expected,
  );
});

test("wrong types and unknown options are refused before any request", async (t) => {
  const { client, prefix, proxy } = await setUp(t);
  const withJson = new Client(proxy.address, { codec: json });
  const mistakes: [(wrong: never) => unknown, unknown[]][] = [
    [(key) => client.get(key), [7, undefined, {}, new Float32Array(1), [1, 2], "\ud83d"]],
    [(part) => client.get(["a", part]), [undefined, 1.5, 2 ** 53, new Date(), {}, "\ud83d"]],
    [(keys) => client.getMany(keys), ["ab", Buffer.from("ab")]],
    [(value) => client.put(prefix, value), [["a"], new Float32Array(1), {}, 7, null]],
    [(value) => withJson.put(prefix, value), [undefined, [NaN], new Map(), Promise.resolve(), 1n]],
    [(more: []) => client.put(prefix, "", ...more), [[{ expireIn: 1 }]]],
    [(more: []) => client.add(prefix, 1, ...more), [[{ expireIn: 1 }]]],
    [(more: []) => client.delete(prefix, ...more), [[{ recursive: true }]]],
    [(more: []) => client.get(prefix, ...more), [[{ consistency: "eventual" }]]],
    [(more: []) => client.snapshot().get(prefix, ...more), [[{ consistency: "eventual" }]]],
    [(operand) => client.add(prefix, operand), ["1", 0.5, 2 ** 53]],
    [(it) => client.scan(it), [{ gte: "a" }, "a", ["a"], new Subspace(), { reverse: "no" }, null]],
    [(it) => client.watch(it).next(), [{ old_values: true }, { after: 7 }, { prefix: null }]],
    [(more: []) => client.scan({ prefix }, ...more), [[{ limit: 1 }]]],
    [(more: []) => client.snapshot().scan({ prefix }, ...more), [[{ reverse: true }]]],
    [(more: []) => client.watch({ prefix }, ...more), [[{ after: 7n }]]],
    [(it) => client.run(() => {}, it), [{ serializable: true }, "serializable", { timeoutMs: -1 }]],
    [(body) => client.run(body), [async function* () {}]],
    [(ts) => client.snapshot(ts), [7]],
    [(it) => new Client(ADDRESSES, it), [{ timeout: 1 }, { tls: true }, { codec: JSON }]],
    [(addresses) => new Client(addresses), [undefined, [2379]]],
  ];
  for (const [call, values] of mistakes) {
    for (const [at, value] of values.entries()) {
      await assert.rejects(async () => call(value as never), InvalidError, `${call}: ${at}`);
    }
  }
  assert.deepEqual(proxy.methods, []);
});

test("absent options and saved timestamps may come from JSON", async (t) => {
  const { prefix, store } = await setUp(t);
  const client = new Client(ADDRESSES, JSON.parse('{"tls":false,"keyspace":null}'));
  const after = await client.timestamp();
  const saved = JSON.parse(`"${after}"`);
  await store({ a: "new" });
  assert.equal(await client.snapshot(saved).get(`${prefix}a`), undefined);
  for await (const event of client.watch({ prefix, after: saved })) {
    assert.deepEqual(event, { type: "resolved", ts: after });
    break;
  }
});
