/** Events of the change feed, and its resumption. */

import {
  decodeAnswer,
  type ErrorFields,
  errorOf,
  isServerFailure,
  UnavailableError,
} from "./errors.js";
import { boundsOf, decode, encodeBounds, type KeyRange, toBuffer } from "./keys.js";
import { Backoff, type Servers } from "./servers.js";

/** Range and start of a watch. */
export interface WatchOptions extends KeyRange {
  /** Delivers the commits above this timestamp; by default, from the request of the first event. */
  after?: bigint;
  /** First delivers the pairs that exist at the start. */
  snapshot?: boolean;
  /** Adds the replaced value to each change. */
  oldValues?: boolean;
  /** Ends the watch, which throws the signal's reason. */
  signal?: AbortSignal;
}

/** Write of a key. `value` is undefined for a delete, `oldValue` unless it was requested. */
export interface Change {
  key: Buffer;
  value: Buffer | undefined;
  oldValue: Buffer | undefined;
}

/** Event of a watch. */
export type WatchEvent =
  /** All writes of one transaction within the range, in key order. */
  | { type: "commit"; startTs: bigint; commitTs: bigint; changes: Change[] }
  /** All commits up to `ts` were delivered, and none above. A watch can resume `after` it. */
  | { type: "resolved"; ts: bigint }
  /** A pair that exists at `ts`, at the start of a watch or after a reset. */
  | { type: "snapshot"; ts: bigint; key: Buffer; value: Buffer }
  /** Forget the keys of this range: its pairs follow. An empty `end` is unbounded. */
  | { type: "reset"; start: Buffer; end: Buffer };

type Commit = Extract<WatchEvent, { type: "commit" }>;

interface CommitLine {
  type: "commit";
  start_ts: string;
  commit_ts: string;
  changes: { key: string; value: string | null; old_value?: string | null }[];
}

type Line =
  | CommitLine
  | { type: "resolved"; ts: string }
  | { type: "snapshot"; ts: string; key: string; value: string }
  | { type: "reset"; start: string; end: string }
  | ({ type: "error" } & ErrorFields);

/**
 * Follows a range across servers. A commit is held back until a resolved timestamp covers it. So a
 * new connection can start at the last resolved timestamp, and repeats nothing that was delivered.
 */
export async function* watch(
  servers: Servers,
  options: WatchOptions,
): AsyncGenerator<WatchEvent, void> {
  const range = boundsOf(options);
  let { after, snapshot } = options;
  let backoff: Backoff | undefined;
  for (;;) {
    const address = servers.address;
    const fields = { range: encodeBounds(range), after, snapshot, old_values: options.oldValues };
    const held: Commit[] = [];
    let hasPartialSnapshot = false;
    try {
      for await (const line of lines(servers.stream("watch", fields, { signal: options.signal }))) {
        if (line.type === "commit") {
          hold(held, line);
        } else if (line.type === "resolved") {
          const ts = BigInt(line.ts);
          if (ts !== after) backoff = undefined;
          after = ts;
          snapshot = hasPartialSnapshot = false;
          yield* held.splice(0, held.findLastIndex((commit) => commit.commitTs <= ts) + 1);
          yield { type: "resolved", ts };
        } else if (line.type === "snapshot") {
          const ts = BigInt(line.ts);
          backoff = undefined;
          if (snapshot) {
            after = ts;
            hasPartialSnapshot = true;
          }
          yield { type: "snapshot", ts, key: decode(line.key), value: decode(line.value) };
        } else if (line.type === "reset") {
          yield { type: "reset", start: decode(line.start), end: decode(line.end) };
        } else if (line.type === "error") {
          throw errorOf(200, line);
        }
      }
      throw new UnavailableError("the server has ended the stream");
    } catch (error) {
      if (!isServerFailure(error)) throw error;
      servers.leave(address);
      backoff ??= new Backoff(servers.timeoutMs);
      await backoff.pause(new UnavailableError(`${address}: ${error.message}`, { cause: error }));
    }
    // The rest of a snapshot would miss an import into the part that was delivered.
    if (hasPartialSnapshot) {
      yield { type: "reset", start: toBuffer(range.start), end: toBuffer(range.end) };
    }
  }
}

function hold(held: Commit[], line: CommitLine): void {
  const startTs = BigInt(line.start_ts);
  let commit = held.at(-1);
  // A large transaction comes in consecutive parts.
  if (commit?.startTs !== startTs) {
    commit = { type: "commit", startTs, commitTs: BigInt(line.commit_ts), changes: [] };
    held.push(commit);
  }
  const optional = (text?: string | null) => (typeof text === "string" ? decode(text) : undefined);
  for (const { key, value, old_value } of line.changes) {
    commit.changes.push({
      key: decode(key),
      value: optional(value),
      oldValue: optional(old_value),
    });
  }
}

async function* lines(pieces: AsyncIterable<string>): AsyncGenerator<Line> {
  let unfinished = "";
  for await (const piece of pieces) {
    const parts = piece.split("\n");
    parts[0] = unfinished + parts[0];
    unfinished = parts.pop() ?? "";
    for (const part of parts) yield decodeAnswer<Line>(200, part);
  }
}
