/** Sessions that expire. Readers check the time, and a sweeper frees the space by an index. */

import { Client, json, Subspace } from "kiva-client";
import { startPlayground } from "kiva-client/testing";

const client = new Client((await startPlayground()).address, { codec: json });
const sessions = new Subspace(["sessions"]);
const byExpiry = new Subspace(["sessions by expiry"]);
const now = () => Math.floor(Date.now() / 1000);

/** Creates a session, or prolongs it. */
function save(token: string, user: string, seconds: number): Promise<void> {
  return client.run(async (txn) => {
    const old = await txn.get(sessions.at(token));
    if (old) txn.delete(byExpiry.at(old.expires, token));
    const expires = now() + seconds;
    txn.put(sessions.at(token), { user, expires });
    txn.put(byExpiry.at(expires, token), token);
  });
}

async function userOf(token: string): Promise<string | undefined> {
  const session = await client.get(sessions.at(token));
  return session && session.expires > now() ? session.user : undefined;
}

/** Deletes some expired sessions. Run it now and then, until it returns zero. */
function sweep(): Promise<number> {
  return client.run(async (txn) => {
    const expired = { start: byExpiry.start, end: byExpiry.at(now()), limit: 1000 };
    let count = 0;
    for await (const { key, value: token } of txn.scan(expired)) {
      txn.delete(key);
      // This conflicts with a concurrent `save`, so a prolonged session stays.
      txn.delete(sessions.at(token));
      count++;
    }
    return count;
  });
}

await save("token 1", "ann", -5);
await save("token 2", "bob", -5);
await save("token 2", "bob", 3600);
console.log(await userOf("token 1")); // undefined
console.log(await sweep()); // 1
console.log(await userOf("token 2")); // bob
