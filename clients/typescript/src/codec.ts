/** Conversion of values to bytes and back. */

import { InvalidError } from "./errors.js";
import { asBuffer, type Data } from "./keys.js";
import { typeName } from "./options.js";

/** Form in which a client stores its values. */
export interface Codec<V> {
  encode(value: V): Uint8Array;
  decode(bytes: Buffer): V;
}

/** Value that `put` takes. Without a codec, text is stored as UTF-8, and a bigint in decimal. */
export type Value<V> = [V] extends [Buffer] ? V | Data | bigint : V;

export const bytes: Codec<Buffer> = {
  encode(value: Data | bigint) {
    const isText = typeof value === "string" || typeof value === "bigint";
    const data = isText ? Buffer.from(value.toString()) : asBuffer(value);
    if (data) return data;
    const message = `a value is a string, a Uint8Array or a bigint, not ${typeName(value)}`;
    throw new InvalidError(`${message}: for others, give the client { codec: json }`);
  },
  decode: (stored) => stored,
};

/** Values as JSON in UTF-8. An integer has the form on which `add` works. */
// biome-ignore lint/suspicious/noExplicitAny: as from `JSON.parse`; `new Client<T>` narrows it.
export const json: Codec<any> = {
  encode(value) {
    const text = JSON.stringify(value, refuseLosses);
    if (text === undefined) throw new InvalidError("JSON has no undefined: delete the key instead");
    return Buffer.from(text);
  },
  decode: (stored) => JSON.parse(stored.toString()),
};

/** Refuses what `JSON.stringify` would turn into `null` or `{}`, or would leave out. */
function refuseLosses(_: string, value: unknown): unknown {
  if (typeof value === "number" && !Number.isFinite(value)) {
    throw new InvalidError(`JSON has no ${value}`);
  }
  // Maps, sets, promises and typed arrays have such a tag.
  const isTagged = typeof value === "object" && value !== null && Symbol.toStringTag in value;
  if (isTagged || ["bigint", "function", "symbol"].includes(typeof value)) {
    throw new InvalidError(`JSON has no ${typeName(value)}: convert it first`);
  }
  return value;
}
