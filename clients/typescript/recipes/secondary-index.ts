/** Users by id and by city. A record and its index entry change in one transaction. */

import { Client, json, Subspace } from "kiva-client";
import { startPlayground } from "kiva-client/testing";

type User = { name: string; city: string };

const client = new Client((await startPlayground()).address, { codec: json });
const users = new Subspace(["users"]);
const byCity = new Subspace(["users by city"]);

function save(id: number, user: User): Promise<void> {
  return client.run(async (txn) => {
    // Two saves of a user write the same record, so the loser runs again and sees the new city.
    const old: User | undefined = await txn.get(users.at(id));
    if (old) txn.delete(byCity.at(old.city, id));
    txn.put(users.at(id), user);
    txn.put(byCity.at(user.city, id), id);
  });
}

async function livingIn(city: string): Promise<User[]> {
  // One snapshot for both reads, so that nobody moves away between them.
  const snapshot = client.snapshot();
  const keys = [];
  for await (const { value } of snapshot.scan({ prefix: byCity.at(city) })) {
    keys.push(users.at(value));
  }
  return snapshot.getMany(keys);
}

await save(1, { name: "Ann", city: "Oslo" });
await save(2, { name: "Bob", city: "Oslo" });
await save(1, { name: "Ann", city: "Lima" });
console.log(await livingIn("Oslo")); // [ { name: 'Bob', city: 'Oslo' } ]
console.log(await livingIn("Lima")); // [ { name: 'Ann', city: 'Lima' } ]
