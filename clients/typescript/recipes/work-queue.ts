/** Jobs for many workers, in no fixed order. A job may run twice, but is finished only once. */

import { randomUUID } from "node:crypto";
import { Client, type Data, Subspace, type Transaction, Uuid } from "kiva-client";
import { startPlayground } from "kiva-client/testing";

const client = new Client((await startPlayground()).address);
const ready = new Subspace(["jobs", "ready"]);
const leased = new Subspace(["jobs", "leased"]);
const newId = () => new Uuid(randomUUID());

const enqueue = (txn: Transaction, job: Data) => txn.put(ready.at(newId()), job);

/** Returns a lease and its job. Workers look at random places, or all would take the same. */
async function claim(txn: Transaction, leaseMs = 30_000) {
  for (const start of [ready.at(newId()), ready.start]) {
    for await (const { key, value: job } of txn.scan({ start, end: ready.end, limit: 1 })) {
      const lease = leased.pack([Date.now() + leaseMs, newId()]);
      txn.delete(key);
      txn.put(lease, job);
      return { lease, job };
    }
  }
}

/** Returns false if the job has gone to another worker. Otherwise write its result in `txn`. */
async function finish(txn: Transaction, lease: Buffer): Promise<boolean> {
  const isHeld = (await txn.get(lease)) !== undefined;
  txn.delete(lease);
  return isHeld;
}

/** Takes jobs back from workers that have died. Run it every few seconds. */
async function requeueExpired(txn: Transaction): Promise<void> {
  const expired = { start: leased.start, end: leased.at(Date.now()), limit: 1000 };
  for await (const { key, value: job } of txn.scan(expired)) {
    txn.delete(key);
    enqueue(txn, job);
  }
}

await client.run((txn) => enqueue(txn, "mail Ann"));
const late = await client.run((txn) => claim(txn, -1000));
console.log(await client.run(claim)); // undefined
await client.run(requeueExpired);
const again = await client.run(claim);
if (!late || !again) throw new Error("the job is lost");
console.log(await client.run((txn) => finish(txn, late.lease))); // false
console.log(await client.run((txn) => finish(txn, again.lease)), `${again.job}`); // true mail Ann
