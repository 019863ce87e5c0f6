/** Keys, values and ranges, and their encoding. */

import { isAnyArrayBuffer, isUint8Array } from "node:util/types";
import { InvalidError } from "./errors.js";
import { type OptionTypes, typeName, wellFormed } from "./options.js";
import { type Element, pack, Subspace } from "./tuples.js";

/** Key or value. A string stands for its UTF-8. */
export type Data = string | Uint8Array;

/** Key. An array is a tuple. */
export type Key = Data | readonly Element[] | Subspace;

/** Keys from `start` up to but excluding `end`, or those with a prefix; by default all. */
export interface KeyRange<K extends Key = Data> {
  start?: K;
  end?: K;
  prefix?: K;
}

export const RANGE_OPTIONS: OptionTypes<KeyRange> = { start: "key", end: "key", prefix: "key" };

/** Bytes as one character each. Unlike buffers, such strings work in maps and with `<`. */
export type Bytes = string;

/** Range whose empty `end` is unbounded. */
export interface Bounds {
  start: Bytes;
  end: Bytes;
}

/** Returns a view of bytes; undefined for other types, which `Buffer.from` would misread. */
export function asBuffer(data: unknown): Buffer | undefined {
  if (Buffer.isBuffer(data)) return data;
  if (isUint8Array(data)) return Buffer.from(data.buffer, data.byteOffset, data.length);
  return isAnyArrayBuffer(data) ? Buffer.from(data) : undefined;
}

export function toKey(key: Key): Buffer {
  if (typeof key === "string") return Buffer.from(wellFormed(key));
  if (key instanceof Subspace) return key.key;
  if (Array.isArray(key)) {
    if (key.length === 0 || key.some((it) => typeof it !== "number")) return pack(key);
    const hint = "use pack() or Uint8Array.from()";
    throw new InvalidError(`an array of mere numbers may mean a tuple or bytes: ${hint}`);
  }
  const bytes = asBuffer(key);
  if (bytes) return bytes;
  const types = "a string, a Uint8Array, an array or a Subspace";
  throw new InvalidError(`a key is ${types}, not ${typeName(key)}`);
}

export const toBytes = (key: Key): Bytes => toKey(key).toString("latin1");
export const toBuffer = (bytes: Bytes): Buffer => Buffer.from(bytes, "latin1");
export const encode = (bytes: Bytes): string => toBuffer(bytes).toString("base64");
export const decode = (text: string): Buffer => Buffer.from(text, "base64");

export function boundsOf({ start, end, prefix }: KeyRange<Key>): Bounds {
  if (prefix === undefined) return { start: toBytes(start ?? ""), end: toBytes(end ?? "") };
  if (start !== undefined || end !== undefined) {
    throw new InvalidError("a range has either a prefix, or a start and an end");
  }
  if (prefix instanceof Subspace || Array.isArray(prefix)) {
    const tuples = new Subspace([], toKey(prefix));
    return { start: toBytes(tuples.start), end: toBytes(tuples.end) };
  }
  const stem = toBytes(prefix).replace(/\xff+$/, "");
  const next = String.fromCharCode(stem.charCodeAt(stem.length - 1) + 1);
  return { start: toBytes(prefix), end: stem && stem.slice(0, -1) + next };
}

export function contains({ start, end }: Bounds, key: Bytes): boolean {
  return start <= key && (end === "" || key < end);
}

export function encodeBounds({ start, end }: Bounds): object {
  return { start: encode(start), end: encode(end) };
}
