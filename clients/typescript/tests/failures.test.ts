/** Failover, lost commits, broken watches and TLS. */

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  Client,
  DeniedError,
  InvalidError,
  type Transaction,
  UnknownOutcomeError,
  WrongClusterError,
} from "kiva-client";
import { startPlayground } from "kiva-client/testing";
import { ADDRESSES, collect, setting, setUp } from "./fixtures.js";

const count = (key: string) => (txn: Transaction) => {
  txn.add(key, 1n);
  return txn;
};

test("a client leaves broken and silent servers", async (t) => {
  const { proxy } = await setUp(t);
  proxy.faults.begin = ["lose request", "silence"];
  const client = new Client([proxy.address, ADDRESSES[0] ?? ""], { timeoutMs: 3000 });
  await client.timestamp();
  await client.timestamp();
  assert.deepEqual(proxy.methods, ["begin"]);
  await new Client([proxy.address, ...ADDRESSES], { timeoutMs: 3000 }).timestamp();
  assert.deepEqual(proxy.methods, ["begin", "begin"]);
});

test("an outage ends at the timeout and names the server", async (t) => {
  const { prefix, proxy } = await setUp(t);
  proxy.faults.begin = Array(100).fill("lose request");
  const run = new Client(proxy.address, { timeoutMs: 50 }).run(count(prefix));
  await assert.rejects(run, { name: "UnavailableError", message: new RegExp(proxy.address) });
});

test("a commit whose answer is lost is settled and not repeated", async (t) => {
  for (const fault of ["lose answer", "503"]) {
    const { client, prefix, proxy, stored } = await setUp(t);
    proxy.faults.commit = [fault];
    assert.ok((await client.run(count(prefix))).commitTs);
    assert.deepEqual(proxy.methods, ["begin", "commit", "settle"]);
    assert.equal(await stored(""), "1");
  }
});

test("a lost commit is rolled back and the body runs again", async (t) => {
  const { client, prefix, proxy, stored } = await setUp(t);
  proxy.faults.commit = ["lose request"];
  await client.run(count(prefix));
  assert.deepEqual(proxy.methods, ["begin", "commit", "settle", "begin", "commit"]);
  assert.notEqual(proxy.fields[1]?.start_ts, proxy.fields[4]?.start_ts);
  assert.equal(await stored(""), "1");
});

test("a refusal in the middle of an upload does not end the process", async (t) => {
  const { client, prefix, proxy, stored } = await setUp(t);
  proxy.faults.commit = ["refuse unread"];
  const values = [Buffer.alloc(10 << 20), "second"];
  await client.run((txn) => txn.put(prefix, values.shift() ?? ""));
  assert.equal(await stored(""), "second");
});

test("a commit that cannot be settled says how to ask later", async (t) => {
  const { client, prefix, proxy } = await setUp(t);
  proxy.faults = { commit: ["lose answer"], settle: ["403"] };
  const error = await client.run(count(prefix)).catch((error: unknown) => error);
  assert.ok(error instanceof UnknownOutcomeError && error.cause instanceof DeniedError);
  assert.ok(await client.settle(error.startTs, error.key));
});

test("a broken watch delivers each commit once", async (t) => {
  const { client, prefix, proxy, rival, store } = await setUp(t);
  const after = await rival.timestamp();
  for (const a of [0n, 1n, 2n]) await store({ a });
  proxy.faults.watch = ["commit", "resolved", "503", "commit"];
  const changes = [];
  for await (const event of client.watch({ prefix, after, oldValues: true })) {
    if (event.type !== "commit") continue;
    changes.push(...event.changes.map((it) => `${it.oldValue ?? ""}>${it.value ?? ""}`));
    if (changes.at(-1) === "2>") break;
    if (changes.at(-1) === "1>2") await rival.run((txn) => txn.delete(`${prefix}a`));
  }
  assert.deepEqual(changes, [">0", "0>1", "1>2", "2>"]);
  assert.equal(proxy.methods.length, 5);
});

test("a broken snapshot starts again after a reset", async (t) => {
  const { prefix, proxy, store } = await setUp(t);
  await store({ a: "1", b: "2" });
  proxy.faults.watch = ["snapshot"];
  const client = new Client([proxy.address, ...ADDRESSES]);
  const events = [];
  for await (const event of client.watch({ prefix, snapshot: true })) {
    if (event.type === "resolved") break;
    events.push(event.type === "snapshot" ? `${event.value}` : event.type);
  }
  assert.deepEqual(events, ["1", "reset", "1", "2"]);
});

test("a watch ends when it is refused, aborted or closed", async (t) => {
  const { client, prefix } = await setUp(t);
  await assert.rejects(client.watch({ after: 2n ** 63n }).next(), InvalidError);
  const follow = async (stop: () => void, signal?: AbortSignal) => {
    for await (const _ of client.watch({ prefix, signal })) stop();
  };
  const controller = new AbortController();
  const abort = () => controller.abort(new RangeError());
  await assert.rejects(follow(abort, controller.signal), RangeError);
  const close = () => client.close();
  await assert.rejects(follow(close), InvalidError);
});

test("TLS needs a certificate, and keyspaces are apart", async (t) => {
  const { prefix } = await setUp(t);
  const address = setting("TLS_ADDRESS");
  const read = (name: string) => readFileSync(`${setting("CERTS")}/${name}.pem`);
  const tls = { ca: read("ca"), cert: read("client"), key: read("client-key") };
  const shop = new Client(address, { tls, keyspace: "shop" });
  await shop.run(count(prefix));
  assert.equal(await shop.snapshot().getBigInt(prefix), 1n);
  assert.equal(await new Client(address, { tls }).snapshot().get(prefix), undefined);
  await assert.rejects(new Client(address, { tls: { ca: tls.ca } }).timestamp(), DeniedError);
  await assert.rejects(new Client(address).timestamp(), /requires TLS: pass \{ tls/);
  await assert.rejects(new Client(ADDRESSES, { tls, timeoutMs: 2000 }).timestamp(), /has no TLS/);
  const distrustful = new Client(address, { tls: {}, timeoutMs: 1000 });
  await assert.rejects(distrustful.timestamp(), /cannot connect.*certificate/);
});

test("a client and its watch stay with their cluster", async (t) => {
  // Nobody else takes this port between the two clusters.
  const place = { port: 2379, flags: [`--host=127.${randomBytes(2).join(".")}.2`] };
  const first = await startPlayground(place);
  const client = new Client(first.address);
  const events = client.watch();
  await events.next();
  await first.close();
  const second = await startPlayground(place);
  t.after(second.close);
  await assert.rejects(collect(events), WrongClusterError);
  await assert.rejects(client.put("a", "1"), WrongClusterError);
  const { clusterId } = client;
  await assert.rejects(new Client(second.address, { clusterId }).get("a"), WrongClusterError);

  const { prefix, rival, store } = await setUp(t);
  await store({ a: 1n });
  const mixed = new Client([second.address, ...ADDRESSES], { clusterId: rival.clusterId });
  assert.equal(await mixed.getBigInt(`${prefix}a`), 1n);
});

test("a hold stays behind what the consumer has received", async (t) => {
  const { client, prefix, proxy } = await setUp(t);
  const received: string[] = [];
  t.mock.method(performance, "now", () => received.length * 60_000);
  for await (const event of client.watch({ prefix, hold: prefix, holdTtlMs: 90_000 })) {
    if (event.type === "resolved" && received.push(`${event.ts}`) === 4) break;
  }
  await client.release(prefix);
  const holds = proxy.fields
    .filter((it) => it.name === prefix)
    .map((it) => [it.ts, it.ttl_seconds]);
  assert.deepEqual(holds, [...[0, 0, 0, 1].map((at) => [received[at], 90]), [undefined, 0]]);
});
