/**
 * Deletion of more keys than fit into a transaction.
 *
 * It is not atomic, and keys that are added meanwhile stay. So first stop using the prefix, for
 * example by deleting the record that points to it. After a crash, just run it again.
 */

import { Client, type Key } from "kiva-client";
import { startPlayground } from "kiva-client/testing";

const client = new Client((await startPlayground()).address);

/** Returns the number of keys that it has deleted. */
async function deletePrefix(prefix: Key): Promise<number> {
  const batch: Buffer[] = [];
  let count = 0;
  const flush = async () => {
    await client.run((txn) => {
      for (const key of batch) txn.delete(key);
    });
    count += batch.splice(0).length;
  };
  // One scan for all batches: a new one would have to step over the deleted keys.
  for await (const { key } of client.scan({ prefix })) {
    batch.push(key);
    if (batch.length === 1000) await flush();
  }
  await flush();
  return count;
}

await client.run((txn) => {
  for (let number = 0; number < 2500; number++) txn.put(["logs", 2026, number], "old");
  txn.put(["logs", 2027, 0], "new");
});
console.log(await deletePrefix(["logs", 2026])); // 2500
for await (const { value } of client.scan({ prefix: ["logs"] })) console.log(`${value}`); // new
