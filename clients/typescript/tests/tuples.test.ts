/** The encoding of tuples, against the vectors that all clients share. */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import {
  type Element,
  Float32,
  Float64,
  InvalidError,
  pack,
  Subspace,
  Uuid,
  unpack,
  Versionstamp,
} from "kiva-client";

function element(written: unknown): Element {
  if (Array.isArray(written)) return written.map(element);
  if (typeof written !== "object" || written === null) return written as Element;
  const [type, text] = Object.entries(written)[0] as [string, string];
  if (type === "int") return BigInt(text);
  if (type === "float32") return new Float32(Number(text));
  if (type === "float64") return new Float64(Number(text));
  if (type === "uuid") return new Uuid(text);
  return type === "stamp" ? new Versionstamp(Buffer.from(text, "hex")) : Buffer.from(text, "hex");
}

test("tuples have the bytes of the shared vectors", () => {
  const { ascending, malformed } = JSON.parse(readFileSync("tuples.json", "utf8"));
  for (const { hex, elements } of ascending) {
    assert.equal(pack(elements.map(element)).toString("hex"), hex);
    assert.deepEqual(unpack(Buffer.from(hex, "hex")), elements.map(element));
  }
  for (const hex of malformed) assert.throws(() => unpack(Buffer.from(hex, "hex")), InvalidError);
});

test("a subspace has only its own keys", () => {
  const users = new Subspace(["users"]);
  assert.deepEqual(users.at(7n, "name").key, pack(["users", 7, "name"]));
  assert.deepEqual(users.unpack(users.pack([7, null])), [7, null]);
  for (const other of ["user", "users2", "users\0"]) {
    assert.throws(() => users.unpack(pack([other, 7])), InvalidError);
  }
});
