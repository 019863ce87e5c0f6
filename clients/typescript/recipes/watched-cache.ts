/** A copy of a prefix in memory, which a watch keeps current. Keys and values are text. */

import { Client } from "kiva-client";
import { startPlayground } from "kiva-client/testing";

/**
 * Yields a timestamp and the pairs at that time, after each change and once a second.
 *
 * Let a loop assign them to a variable: they never change afterwards, so no reader sees half of a
 * commit. After `TooOldError` call it again, and after `WrongClusterError` do so with a new client.
 */
async function* follow(client: Client, prefix: string) {
  let pairs = new Map<string, string>();
  let published: ReadonlyMap<string, string> | undefined;
  for await (const event of client.watch({ prefix, snapshot: true })) {
    if (event.type === "resolved") {
      published = pairs;
      yield { ts: event.ts, pairs: published };
      continue;
    }
    if (pairs === published) pairs = new Map(pairs);
    if (event.type === "reset") {
      const { start, end } = event;
      const stays = (key: Buffer) =>
        key.compare(start) < 0 || (end.length && key.compare(end) >= 0);
      pairs = new Map([...pairs].filter(([key]) => stays(Buffer.from(key))));
      continue;
    }
    for (const { key, value } of event.type === "commit" ? event.changes : [event]) {
      if (value === undefined) pairs.delete(`${key}`);
      else pairs.set(`${key}`, `${value}`);
    }
  }
}

const client = new Client((await startPlayground()).address);
await client.put("flags/beta", "on");
const copies = follow(client, "flags/");
const first = await copies.next();
await client.delete("flags/beta");
await client.put("flags/dark", "on");
const now = await client.timestamp();
for await (const { ts, pairs } of copies) {
  if (ts < now) continue;
  console.log(pairs); // Map(1) { 'flags/dark' => 'on' }
  break;
}
console.log(first.value?.pairs); // Map(1) { 'flags/beta' => 'on' }
