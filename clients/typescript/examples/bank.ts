// A bank whose books are right even if a server is killed.
//
// Usage: node bank.js ADDRESSES [SECONDS]; Ctrl-C or SIGTERM ends it earlier.

import { randomInt } from "node:crypto";
import { Client, type Isolation, type Transaction } from "kiva-client";

const BANK = "bank/typescript/";
const COUNTER = `${BANK}transfers`;
const ACCOUNTS = 10;
const BALANCE = 100n;
const TELLERS = 3;

const [addresses = "", seconds = "10"] = process.argv.slice(2);
const client = new Client(addresses);
const account = (number: number) => `${BANK}account/${number % ACCOUNTS}`;

let acknowledged = 0n;
let isOpen = true;
const close = () => {
  isOpen = false;
};
setTimeout(close, Number(seconds) * 1000).unref();
process.once("SIGINT", close).once("SIGTERM", close);

async function transfer(txn: Transaction, payer: string, payee: string): Promise<void> {
  const [balance, other] = await Promise.all([txn.getBigInt(payer), txn.getBigInt(payee)]);
  const amount = BigInt(randomInt(Number(balance) + 1));
  txn.put(payer, balance - amount);
  txn.put(payee, other + amount);
  // All transfers write this key, but additions do not conflict.
  txn.add(COUNTER, 1n);
}

async function teller(isolation: Isolation): Promise<void> {
  while (isOpen) {
    // Chosen outside the body, because a retry has its turn on the keys of the last attempt.
    const number = randomInt(ACCOUNTS);
    const payee = account(number + randomInt(1, ACCOUNTS));
    await client.run((txn) => transfer(txn, account(number), payee), { isolation });
    acknowledged += 1n;
  }
}

await client.run((txn) => {
  for (let number = 0; number < ACCOUNTS; number++) txn.put(account(number), BALANCE);
  txn.delete(COUNTER);
});
const tellers = Array.from({ length: TELLERS }, () => [teller("snapshot"), teller("serializable")]);
await Promise.all(tellers.flat());

const books = client.snapshot();
const counted = await books.getBigInt(COUNTER);
let total = 0n;
for await (const { value } of books.scan({ prefix: `${BANK}account/` })) {
  total += BigInt(value.toString());
}
console.log(`total ${total}, ${acknowledged} transfers acknowledged, ${counted} counted`);
if (total !== BALANCE * BigInt(ACCOUNTS) || counted !== acknowledged) {
  throw new Error("the books are wrong");
}
