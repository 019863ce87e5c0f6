/** Events of the change feed, and its resumption. */

import type { Codec } from "./codec.js";
import { type ErrorFields, errorOf, InvalidError, isServerFailure } from "./errors.js";
import {
  boundsOf,
  type Data,
  decode,
  encodeBounds,
  type Key,
  type KeyRange,
  RANGE_OPTIONS,
  toBuffer,
} from "./keys.js";
import { checkOptions, type OptionTypes } from "./options.js";
import { Failover, type Servers } from "./servers.js";

/** Time for which a hold outlasts its last renewal, as with `kiva ctl watch`. */
const HOLD_TTL_MS = 86_400_000;
/** Each renewal is a write of the scheduler. */
const HOLD_RENEWAL_MS = 10_000;

/** Range and start of a watch. */
export interface WatchOptions<K extends Key = Data> extends KeyRange<K> {
  /** Delivers the commits above this timestamp; by default, from the request of the first event. */
  after?: bigint;
  /** First delivers the pairs that exist at the start. */
  snapshot?: boolean;
  /** Adds the replaced value to each change. */
  oldValues?: boolean;
  /** Ends the watch, which throws the signal's reason. */
  signal?: AbortSignal;
  /** Name of a GC barrier, which lets the consumer pause or stop for `holdTtlMs`. */
  hold?: string;
  /** A day by default. */
  holdTtlMs?: number;
}

const WATCH_OPTIONS: OptionTypes<WatchOptions> = {
  ...RANGE_OPTIONS,
  after: "bigint",
  snapshot: "boolean",
  oldValues: "boolean",
  signal: "object",
  hold: "string",
  holdTtlMs: "number",
};

/** Write of a key. `value` is undefined for a delete, `oldValue` unless it was requested. */
export interface Change<V = Buffer> {
  key: Buffer;
  value: V | undefined;
  oldValue: V | undefined;
}

/** Event of a watch. */
export type WatchEvent<V = Buffer> =
  /** All writes of one transaction within the range, in key order. */
  | { type: "commit"; startTs: bigint; commitTs: bigint; changes: Change<V>[] }
  /** All commits up to `ts` were delivered, and none above. A watch can resume `after` it. */
  | { type: "resolved"; ts: bigint }
  /** A pair that exists at `ts`, at the start of a watch or after a reset. */
  | { type: "snapshot"; ts: bigint; key: Buffer; value: V }
  /** Forget the keys of this range: its pairs follow. An empty `end` is unbounded. */
  | { type: "reset"; start: Buffer; end: Buffer };

type Commit<V> = Extract<WatchEvent<V>, { type: "commit" }>;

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
export async function* watch<V>(
  servers: Servers,
  codec: Codec<V>,
  options: WatchOptions<Key>,
): AsyncGenerator<WatchEvent<V>, void> {
  checkOptions("watch", options, WATCH_OPTIONS);
  const range = boundsOf(options);
  const { hold: name, holdTtlMs = HOLD_TTL_MS, oldValues, signal } = options;
  const hold = name == null ? undefined : new Hold(servers, name, holdTtlMs);
  let { after, snapshot } = options;
  let failover: Failover | undefined;
  if (hold) after ??= await servers.timestamp();
  await hold?.renew(after);
  for (;;) {
    const fields = { after: after?.toString(), snapshot, old_values: oldValues };
    const request = servers.request("watch", { range: encodeBounds(range), ...fields });
    const unresolved: Commit<V>[] = [];
    let hasPartialSnapshot = false;
    try {
      for await (const line of servers.lines<Line>(request, signal)) {
        if (line.type === "commit") {
          addCommit(unresolved, line, codec);
        } else if (line.type === "resolved") {
          const ts = BigInt(line.ts);
          if (ts !== after) failover = undefined;
          after = ts;
          snapshot = hasPartialSnapshot = false;
          yield* unresolved.splice(
            0,
            unresolved.findLastIndex((commit) => commit.commitTs <= ts) + 1,
          );
          yield { type: "resolved", ts };
        } else if (line.type === "snapshot") {
          const ts = BigInt(line.ts);
          failover = undefined;
          if (snapshot) {
            after = ts;
            hasPartialSnapshot = true;
          }
          const value = codec.decode(decode(line.value));
          yield { type: "snapshot", ts, key: decode(line.key), value };
        } else if (line.type === "reset") {
          yield { type: "reset", start: decode(line.start), end: decode(line.end) };
        } else if (line.type === "error") {
          throw errorOf(200, line);
        }
        if (hold) await hold.renew(after);
      }
    } catch (error) {
      signal?.throwIfAborted();
      if (!isServerFailure(error)) throw error;
      failover ??= new Failover(servers, performance.now() + servers.timeoutMs);
      await failover.onFailure(request.address, error);
    }
    // The rest of a snapshot would miss an import into the part that was delivered.
    if (hasPartialSnapshot) {
      yield { type: "reset", start: toBuffer(range.start), end: toBuffer(range.end) };
    }
  }
}

function addCommit<V>(unresolved: Commit<V>[], line: CommitLine, codec: Codec<V>): void {
  const startTs = BigInt(line.start_ts);
  let commit = unresolved.at(-1);
  // A large transaction comes in consecutive parts.
  if (commit?.startTs !== startTs) {
    commit = { type: "commit", startTs, commitTs: BigInt(line.commit_ts), changes: [] };
    unresolved.push(commit);
  }
  const optional = (text?: string | null) =>
    typeof text === "string" ? codec.decode(decode(text)) : undefined;
  for (const { key, value, old_value } of line.changes) {
    commit.changes.push({
      key: decode(key),
      value: optional(value),
      oldValue: optional(old_value),
    });
  }
}

/** GC barrier of a watch. */
class Hold {
  #nextRenewal = -Infinity;
  #atLastRenewal: bigint | undefined;

  constructor(
    private readonly servers: Servers,
    private readonly name: string,
    private readonly ttlMs: number,
  ) {
    if (!(ttlMs > 0 && ttlMs < Infinity)) throw new InvalidError("holdTtlMs must be above zero");
  }

  /**
   * Renews it if that is due. The consumer has received all events up to `position`. It moves to
   * the position of the last renewal, so the consumer has that long to save one.
   */
  async renew(position: bigint | undefined): Promise<void> {
    if (performance.now() < this.#nextRenewal) return;
    await this.servers.hold(this.name, this.#atLastRenewal ?? position, this.ttlMs);
    this.#atLastRenewal = position;
    this.#nextRenewal = performance.now() + Math.min(HOLD_RENEWAL_MS, this.ttlMs / 4);
  }
}
