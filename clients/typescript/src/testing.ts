/** A private cluster for tests and first steps. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";
import { UnavailableError } from "./errors.js";
import { checkOptions } from "./options.js";

/** A start and a stop take about a second, but far longer on a machine that runs many tests. */
const WAIT_MS = 120_000;
/** End of the log that an error shows, in characters. */
const LOG_SIZE_MAX = 4_000;
/**
 * Runs a program beside a guard, which stops it at the end of the input. So it ends even if this
 * process is killed. Its own session keeps the guard's signal inside, and Ctrl-C outside.
 */
const GUARDED = 'exec 3<&0; (read line <&3; kill 0) >/dev/null 2>&1 & exec "$0" "$@"';
/** Exit status of a shell that cannot find its program. */
const NOT_FOUND = 127;

export interface PlaygroundOptions {
  /** Number of stores; one by default. */
  stores?: number;
  /** Client port; a free one by default. */
  port?: number;
  /** Further flags of `kiva playground`, such as `["--api-version", "2"]`. */
  flags?: readonly string[];
}

/** A running `kiva playground`. It ends with the process, and does not keep that alive. */
export interface Playground {
  address: string;
  /** Stops the cluster, which removes its data, and waits for its end. */
  close(): Promise<void>;
}

/** Starts a cluster on the loopback, with the binary in `KIVA_BIN`, or `kiva` on the path. */
export async function startPlayground(options: PlaygroundOptions = {}): Promise<Playground> {
  checkOptions("a playground", options, { stores: "number", port: "number", flags: "object" });
  const { stores = 1, port = 0, flags = [] } = options;
  const ports = [`--port=${port}`, "--store-port=0", "--status-port=0"];
  const binary = process.env.KIVA_BIN || "kiva";
  const command = [binary, "playground", `--stores=${stores}`, ...ports, ...flags];
  const child = spawn("/bin/sh", ["-c", GUARDED, ...command], { detached: true });
  await once(child, "spawn");
  let log = "";
  child.stderr.setEncoding("utf8").on("data", (text) => {
    log = (log + text).slice(-LOG_SIZE_MAX);
  });
  const ended = new Promise((resolve) => child.once("close", resolve));
  // Only this timer keeps the process alive.
  const limited = <T>(work: Promise<T>) => {
    const timer = setTimeout(() => child.kill("SIGKILL"), WAIT_MS);
    return work.finally(() => clearTimeout(timer));
  };
  const ready = new Promise<string | undefined>((resolve) => {
    createInterface(child.stdout).on("line", (line) => {
      if (line.startsWith("ready ")) resolve(line.split(" ")[1]);
    });
    child.once("close", () => resolve(undefined));
  });
  const address = await limited(ready);
  if (child.exitCode === NOT_FOUND) log += "install kiva, or set KIVA_BIN to the binary";
  if (!address) throw new UnavailableError(`the playground has not started:\n${log}`);
  child.unref();
  for (const pipe of child.stdio) (pipe as Socket).unref();
  const close = async () => {
    child.kill();
    await limited(ended);
  };
  return { address, close };
}
