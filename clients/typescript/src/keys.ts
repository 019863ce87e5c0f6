/** Keys, values and ranges, and their encoding. */

import { InvalidError } from "./errors.js";

/** Key or value. A string stands for its UTF-8. */
export type Data = string | Uint8Array;

/** Keys from `start` up to but excluding `end`, or those with a prefix; by default all. */
export interface KeyRange {
  start?: Data;
  end?: Data;
  prefix?: Data;
}

/** Bytes as one character each. Unlike buffers, such strings work in maps and with `<`. */
export type Bytes = string;

/** Range whose empty `end` is unbounded. */
export interface Bounds {
  start: Bytes;
  end: Bytes;
}

export const toBytes = (data: Data): Bytes => Buffer.from(data).toString("latin1");
export const toBuffer = (bytes: Bytes): Buffer => Buffer.from(bytes, "latin1");
export const encode = (bytes: Bytes): string => toBuffer(bytes).toString("base64");
export const decode = (text: string): Buffer => Buffer.from(text, "base64");

export function boundsOf(range: KeyRange): Bounds {
  // A bare prefix would have none of the fields, and so mean all keys.
  if (typeof range !== "object" || range instanceof Uint8Array) {
    throw new InvalidError("a range is an object, such as { prefix }");
  }
  const { start, end, prefix } = range;
  if (prefix === undefined) return { start: toBytes(start ?? ""), end: toBytes(end ?? "") };
  if (start !== undefined || end !== undefined) {
    throw new InvalidError("a range has either a prefix, or a start and an end");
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
