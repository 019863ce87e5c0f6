/** Transactions and the change feed of Kiva. */

export { Client, type RunOptions } from "./client.js";
export {
  ConflictError,
  DeniedError,
  InvalidError,
  KivaError,
  TooLargeError,
  TooOldError,
  UnavailableError,
  UnknownOutcomeError,
} from "./errors.js";
export type { Change, WatchEvent, WatchOptions } from "./feed.js";
export type { Data, KeyRange } from "./keys.js";
export type { ClientOptions } from "./servers.js";
export type { Isolation, Pair, ScanOptions, Snapshot, Transaction } from "./transaction.js";
