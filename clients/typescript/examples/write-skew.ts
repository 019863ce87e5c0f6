// Write skew: two doctors leave at once, each because the other is on call.
//
// Usage: node write-skew.js ADDRESSES

import { Client, type Isolation, type Snapshot, type Transaction } from "kiva-client";

const client = new Client(process.argv[2] ?? "");

/** Lets both doctors try to leave, and returns how many are still on call. */
async function doctorsLeft(isolation: Isolation): Promise<number> {
  const ward = `ward/${await client.timestamp()}/`;
  const onCall = async (reader: Snapshot) => {
    let doctors = 0;
    for await (const _ of reader.scan({ prefix: ward })) doctors += 1;
    return doctors;
  };
  const leave = async (txn: Transaction, doctor: string) => {
    if ((await onCall(txn)) > 1) txn.delete(ward + doctor);
  };
  let bobLeaves: Promise<void> | undefined;
  const aliceLeaves = async (txn: Transaction) => {
    await leave(txn, "alice");
    // Bob commits between her read and her commit.
    bobLeaves ??= client.run((other) => leave(other, "bob"), { isolation });
    await bobLeaves;
  };

  await client.run((txn) => {
    txn.put(`${ward}alice`, "on call");
    txn.put(`${ward}bob`, "on call");
  });
  await client.run(aliceLeaves, { isolation });
  return onCall(client.snapshot());
}

// They write different keys, so snapshot isolation sees no conflict.
console.log(`snapshot: ${await doctorsLeft("snapshot")} on call`);
// Alice's commit is refused. Her second attempt sees that Bob has left.
console.log(`serializable: ${await doctorsLeft("serializable")} on call`);
