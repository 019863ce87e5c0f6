/** The programs of the README, and the recipes. Their comments say what they print. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { ADDRESSES } from "./fixtures.js";

function check(input: string): void {
  const options = { input, encoding: "utf8", timeout: 90_000 } as const;
  const output = execFileSync(process.execPath, ["--input-type=module"], options);
  assert.deepEqual(output.trim().split("\n"), input.match(/(?<=; \/\/ ).*/g));
}

test("the programs of the README print what they say", () => {
  const programs = readFileSync("README.md", "utf8").match(/(?<=```ts\n).*?(?=```)/gs) ?? [];
  assert.equal(programs.length, 3);
  for (const text of programs) check(text.replace("127.0.0.1:2379", `${ADDRESSES[0]}`));
});

test("the recipes print what they say", () => {
  const names = readdirSync("build/recipes");
  assert.equal(names.length, 6);
  for (const name of names) check(readFileSync(`build/recipes/${name}`, "utf8"));
});
