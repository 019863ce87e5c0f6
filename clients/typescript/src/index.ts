/** Transactions and the change feed of Kiva. */

export { Client, type ClientOptions } from "./client.js";
export { type Codec, json, type Value } from "./codec.js";
export {
  ConflictError,
  DeniedError,
  InvalidError,
  KivaError,
  TooLargeError,
  TooOldError,
  UnavailableError,
  UnknownOutcomeError,
  WrongClusterError,
} from "./errors.js";
export type { Change, WatchEvent, WatchOptions } from "./feed.js";
export type { Data, Key, KeyRange } from "./keys.js";
export type { RunOptions } from "./run.js";
export type { Isolation } from "./state.js";
export type { Pair, ScanOptions, Snapshot, Transaction } from "./transaction.js";
export {
  type Element,
  Float32,
  Float64,
  pack,
  Subspace,
  Uuid,
  unpack,
  Versionstamp,
} from "./tuples.js";
