/** Keys that are tuples, in FoundationDB's encoding. They sort element by element. */

import { isUint8Array } from "node:util/types";
import { InvalidError } from "./errors.js";
import { checkType, typeName, wellFormed } from "./options.js";

const NULL = 0x00;
const BYTES = 0x01;
const TEXT = 0x02;
const NESTED = 0x05;
/** The code of an integer is this, plus or minus the number of its bytes. */
const ZERO = 0x14;
/** From this many bytes on, their number follows the code. */
const LONG = 9;
const FLOAT32 = 0x20;
const FLOAT64 = 0x21;
const FALSE = 0x26;
const TRUE = 0x27;
const UUID = 0x30;
const VERSIONSTAMP = 0x33;
/** Follows a zero byte that does not end a string or a nested tuple. */
const ESCAPE = 0xff;
/** As in the other clients, whose stacks it bounds too. */
const DEPTH_MAX = 64;

const utf8 = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/** Number with double precision. A plain `number` is an integer, and all of those sort first. */
export class Float64 {
  constructor(readonly value: number) {
    checkType("a Float64", value, "number");
  }
}

/** Number with single precision. */
export class Float32 {
  constructor(readonly value: number) {
    checkType("a Float32", value, "number");
  }
}

/** UUID, which takes 16 bytes instead of the 36 of its text. */
export class Uuid {
  constructor(readonly value: string) {
    if (!/^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/i.test(value)) {
      throw new InvalidError("a UUID has groups of 8, 4, 4, 4 and 12 hexadecimal digits");
    }
  }
}

/** Twelve bytes that FoundationDB has filled in. Kiva only keeps them. */
export class Versionstamp {
  constructor(readonly value: Uint8Array) {
    if (!isUint8Array(value) || value.length !== 12) {
      throw new InvalidError("a versionstamp has 12 bytes");
    }
  }
}

/** Part of a tuple. An integer is unpacked as a `number`, unless that would round it. */
export type Element =
  | null
  | Uint8Array
  | string
  | number
  | bigint
  | boolean
  | Float32
  | Float64
  | Uuid
  | Versionstamp
  | readonly Element[];

/** Returns the key of a tuple. */
export function pack(elements: readonly Element[]): Buffer {
  if (!Array.isArray(elements)) {
    throw new InvalidError(`expected an array, such as ["users"], not ${typeName(elements)}`);
  }
  return Buffer.from(encodeAll(elements, 0));
}

/** Returns the tuple in a key, and throws for any other key. */
export function unpack(key: Uint8Array): Element[] {
  if (!isUint8Array(key)) throw new InvalidError(`expected bytes, not ${typeName(key)}`);
  const reader = new Reader(key);
  const elements = [];
  while (!reader.isAtEnd) elements.push(reader.element(0));
  return elements;
}

/**
 * The tuples that begin with the same elements. It serves as a key, and as a scan's `prefix`.
 *
 * `new Subspace(["users"]).at(7, "name")` is the key `["users", 7, "name"]`.
 */
export class Subspace {
  readonly key: Buffer;

  constructor(elements: readonly Element[] = [], rawPrefix: Uint8Array = new Uint8Array()) {
    this.key = Buffer.concat([rawPrefix, pack(elements)]);
  }

  /** Returns the subspace of these further elements. */
  at(...elements: Element[]): Subspace {
    return new Subspace(elements, this.key);
  }

  /** Returns the key of these further elements. */
  pack(elements: readonly Element[]): Buffer {
    return new Subspace(elements, this.key).key;
  }

  /** Returns the further elements of a key, and throws for a key outside. */
  unpack(key: Uint8Array): Element[] {
    if (!this.contains(key)) throw new InvalidError("the key is not in this subspace");
    return unpack(key.subarray(this.key.length));
  }

  contains(key: Uint8Array): boolean {
    return this.key.compare(key) <= 0 && this.end.compare(key) > 0;
  }

  /** Lower bound of the keys with further elements. */
  get start(): Buffer {
    return Buffer.concat([this.key, Buffer.of(NULL)]);
  }

  /** Their upper bound. */
  get end(): Buffer {
    return Buffer.concat([this.key, Buffer.of(ESCAPE)]);
  }
}

function encodeAll(elements: readonly Element[], depth: number): number[] {
  let bytes: number[] = [];
  for (const element of elements) bytes = bytes.concat(encode(element, depth));
  return bytes;
}

function encode(element: Element, depth: number): number[] {
  if (typeof element === "string") return encodeString(TEXT, Buffer.from(wellFormed(element)));
  if (typeof element === "bigint") return encodeInteger(element);
  if (typeof element === "boolean") return [element ? TRUE : FALSE];
  if (typeof element === "number") {
    if (Number.isSafeInteger(element)) return encodeInteger(BigInt(element));
    // If the value chose the type, 1.5 would sort after 2.
    throw new InvalidError("a number in a tuple is a safe integer: use a bigint or a Float64");
  }
  if (element === null) return depth > 0 ? [NULL, ESCAPE] : [NULL];
  if (isUint8Array(element)) return encodeString(BYTES, element);
  if (Array.isArray(element)) return [NESTED, ...encodeAll(element, deeper(depth)), NULL];
  if (element instanceof Uuid) {
    return [UUID, ...Buffer.from(element.value.replaceAll("-", ""), "hex")];
  }
  if (element instanceof Versionstamp) return [VERSIONSTAMP, ...element.value];
  if (element instanceof Float32 || element instanceof Float64) return encodeFloat(element);
  throw new InvalidError(`a tuple key cannot have ${typeName(element)}: use a string or a number`);
}

function encodeString(code: number, data: Uint8Array): number[] {
  const bytes = [code];
  for (const byte of data) {
    bytes.push(byte);
    if (byte === NULL) bytes.push(ESCAPE);
  }
  bytes.push(NULL);
  return bytes;
}

function encodeInteger(number: bigint): number[] {
  const digits = [];
  for (let rest = number < 0n ? -number : number; rest > 0n; rest >>= 8n) {
    if (digits.length === 255) throw new InvalidError("an integer in a tuple may have 255 bytes");
    digits.unshift(Number(rest & 0xffn));
  }
  const size = Math.min(digits.length, LONG);
  if (size === LONG) digits.unshift(digits.length);
  return number < 0n ? [ZERO - size, ...digits.map(inverted)] : [ZERO + size, ...digits];
}

function encodeFloat(number: Float32 | Float64): number[] {
  const { value } = number;
  const isSingle = number instanceof Float32;
  const bits = Buffer.alloc(isSingle ? 4 : 8);
  if (isSingle) bits.writeFloatBE(value);
  else bits.writeDoubleBE(value);
  return [isSingle ? FLOAT32 : FLOAT64, ...bits.map(bits.readInt8() < 0 ? inverted : otherSign)];
}

const inverted = (byte: number) => byte ^ 0xff;
const otherSign = (byte: number, at: number) => (at === 0 ? byte ^ 0x80 : byte);

function deeper(depth: number): number {
  if (depth === DEPTH_MAX) throw new InvalidError(`tuples may be nested ${DEPTH_MAX} deep`);
  return depth + 1;
}

class Reader {
  #at = 0;

  constructor(private readonly key: Uint8Array) {}

  get isAtEnd(): boolean {
    return this.#at === this.key.length;
  }

  element(depth: number): Element {
    const code = this.#byte();
    if (Math.abs(code - ZERO) <= LONG) return this.#integer(code - ZERO);
    switch (code) {
      case NULL:
        return null;
      case BYTES:
        return this.#string();
      case TEXT:
        return this.#text();
      case NESTED: {
        const inner = deeper(depth);
        return this.#untilEnd(null, () => this.element(inner));
      }
      case FLOAT32:
        return new Float32(this.#floatBits(4).readFloatBE());
      case FLOAT64:
        return new Float64(this.#floatBits(8).readDoubleBE());
      case FALSE:
      case TRUE:
        return code === TRUE;
      case UUID:
        return new Uuid([4, 2, 2, 2, 6].map((size) => this.#take(size).toString("hex")).join("-"));
      case VERSIONSTAMP:
        return new Versionstamp(this.#take(12));
      default:
        throw new InvalidError(`the key is no tuple: byte ${this.#at - 1} is no type code`);
    }
  }

  /** Reads items up to a zero byte. An escaped one stands for `zero`. */
  #untilEnd<T>(zero: T, next: () => T): T[] {
    const items = [];
    for (;;) {
      if (!this.#skip(NULL)) items.push(next());
      else if (this.#skip(ESCAPE)) items.push(zero);
      else return items;
    }
  }

  #string(): Buffer {
    return Buffer.from(this.#untilEnd(0, () => this.#byte()));
  }

  #text(): string {
    const bytes = this.#string();
    try {
      return utf8.decode(bytes);
    } catch {
      throw new InvalidError("the key is no tuple: a string is not UTF-8");
    }
  }

  #integer(signedSize: number): number | bigint {
    const digit = () => (signedSize < 0 ? inverted(this.#byte()) : this.#byte());
    const size = Math.abs(signedSize) === LONG ? digit() : Math.abs(signedSize);
    let magnitude = 0n;
    for (let left = size; left > 0; left--) magnitude = (magnitude << 8n) | BigInt(digit());
    const number = signedSize < 0 ? -magnitude : magnitude;
    return magnitude <= Number.MAX_SAFE_INTEGER ? Number(number) : number;
  }

  #floatBits(size: number): Buffer {
    const stored = this.#take(size);
    return Buffer.from(stored.map(stored.readInt8() < 0 ? otherSign : inverted));
  }

  #skip(byte: number): boolean {
    const isNext = this.key[this.#at] === byte;
    if (isNext) this.#at++;
    return isNext;
  }

  #take(size: number): Buffer {
    return Buffer.from(Array.from({ length: size }, () => this.#byte()));
  }

  #byte(): number {
    const byte = this.key[this.#at++];
    if (byte !== undefined) return byte;
    throw new InvalidError("the key is no tuple: it ends within an element");
  }
}
