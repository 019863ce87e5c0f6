/**
 * A token bucket for each user, which is exact however many processes share it.
 *
 * One number describes a bucket: the time at which it is full again.
 */

import { Client, json, Subspace } from "kiva-client";
import { startPlayground } from "kiva-client/testing";

const client = new Client<number>((await startPlayground()).address, { codec: json });
const buckets = new Subspace(["rate limits"]);

/** Takes a token. A user has up to `burst`, and gets a new one every `refillMs`. */
function allow(user: string, burst: number, refillMs: number): Promise<boolean> {
  return client.run(async (txn) => {
    const before = (await txn.get(buckets.at(user))) ?? 0;
    const now = Date.now();
    const fullAt = Math.max(before, now) + refillMs;
    // A refusal writes nothing, so a flood costs only reads.
    if (fullAt > now + burst * refillMs) return false;
    txn.put(buckets.at(user), fullAt);
    return true;
  });
}

const answers = await Promise.all(Array.from({ length: 20 }, () => allow("ann", 5, 3_600_000)));
console.log(answers.filter(Boolean).length); // 5
console.log(await allow("bob", 5, 3_600_000)); // true
