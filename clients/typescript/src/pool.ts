/** The bounded connections of a client. */

import { type ConnectionOptions, createSecureContext } from "node:tls";
import { type Address, Connection } from "./connection.js";
import { InvalidError } from "./errors.js";
import { Places } from "./lane.js";

/**
 * Share of a pool. Commits, and requests for a turn, may wait in the server for a transaction that
 * has its turn. If they could take all connections, that transaction would wait for them.
 */
export type Lane = "commits" | "turns" | "others";

/** A call takes a place in its lane, and connects only if no connection is idle. */
export class Pool {
  readonly lanes: Record<Lane, Places>;
  readonly #tls: ConnectionOptions | undefined;
  readonly #idle: Connection[] = [];
  readonly #open = new Set<Connection>();

  constructor(size: number, tls: ConnectionOptions | undefined) {
    if (!Number.isInteger(size) || size < 3) {
      throw new InvalidError("maxConnections must be a whole number, and at least 3");
    }
    const turns = Math.max(1, Math.floor(size / 8));
    const commits = Math.floor((size - turns) / 2);
    this.lanes = {
      turns: new Places(turns),
      commits: new Places(commits),
      others: new Places(size - turns - commits),
    };
    this.#tls = tls && { ...tls, secureContext: tls.secureContext ?? createSecureContext(tls) };
  }

  /** Returns an idle connection, or one that has yet to connect. */
  take(address: Address): Connection {
    for (let idle = this.#idle.pop(); idle; idle = this.#idle.pop()) {
      if (idle.address === address && idle.isReady) return idle;
      idle.close();
    }
    return this.open(address);
  }

  open(address: Address): Connection {
    const connection = new Connection(address, this.#tls, () => this.#open.delete(connection));
    this.#open.add(connection);
    return connection;
  }

  keep(connection: Connection): void {
    this.#idle.push(connection);
  }

  closeIdle(): void {
    for (const connection of this.#idle.splice(0)) connection.close();
  }

  close(): void {
    for (const connection of this.#open) connection.close();
  }
}
