/** Errors, and their form in the answers of servers. */

/** Base of all errors. Only after an `UnknownOutcomeError` may a transaction be committed. */
export class KivaError extends Error {
  override name = this.constructor.name;
}

/** Rivals have won until the timeout. */
export class ConflictError extends KivaError {
  /** @internal */
  retry: string | undefined;
}

/** No server could tell if a commit has happened. Ask `settle(startTs, key)` later. */
export class UnknownOutcomeError extends KivaError {
  startTs = 0n;
  key: Uint8Array = new Uint8Array();
}

/** No server could serve the call until the timeout. */
export class UnavailableError extends KivaError {}

/** Failure to connect, after which even a commit may go to another server. */
export class NotSentError extends UnavailableError {}

/** The pool had no connection for the call, which says nothing about the server. */
export class BusyError extends UnavailableError {}

/** Another cluster has the addresses, as after a restore. Only a new client may use it. */
export class WrongClusterError extends KivaError {}

/** Wrong request, such as an addition to a value that is no number. */
export class InvalidError extends KivaError {}

/** The certificate is missing, or its user lacks a permission. */
export class DeniedError extends KivaError {}

/** Garbage collection has passed the timestamp. */
export class TooOldError extends KivaError {}

/** A request or its response is above the servers' limits. */
export class TooLargeError extends KivaError {}

const BY_CODE = new Map<unknown, typeof KivaError>([
  ["conflict", ConflictError],
  ["unknown", UnknownOutcomeError],
  ["unavailable", UnavailableError],
  ["invalid", InvalidError],
  ["denied", DeniedError],
  ["too_old", TooOldError],
  ["too_large", TooLargeError],
  ["wrong_cluster", WrongClusterError],
]);

/** Refusals by a port or a proxy. Their other errors do not prove that nothing was executed. */
const BY_STATUS = new Map<number, typeof KivaError>([
  [400, InvalidError],
  [401, DeniedError],
  [403, DeniedError],
  [413, TooLargeError],
]);

export interface ErrorFields {
  code?: unknown;
  error?: string;
  retry?: string;
}

/** Returns the error that an answer or a line of a feed describes. */
export function errorOf(status: number, fields: ErrorFields): KivaError {
  const Kind = BY_CODE.get(fields.code) ?? BY_STATUS.get(status) ?? UnknownOutcomeError;
  // Messages are the only fields beyond ASCII.
  const message = fields.error && Buffer.from(`${fields.error}`, "latin1").toString();
  const error = new Kind(message ?? `HTTP status ${status}, not from the transaction service`);
  if (error instanceof ConflictError) error.retry = fields.retry;
  return error;
}

/** Returns the fields of a successful answer, and throws the error of any other. */
export function decodeAnswer<T>(status: number, body: string): T {
  let fields: unknown;
  try {
    fields = JSON.parse(body);
  } catch {
    // Servers and proxies name the protocol that they want.
    if (status === 400 && body.includes("HTTPS")) {
      throw new InvalidError("the server requires TLS: pass { tls: { ca, cert, key } }");
    }
    throw errorOf(status, {});
  }
  if (typeof fields !== "object" || fields === null) throw errorOf(status, {});
  if (status !== 200) throw errorOf(status, fields);
  return fields as T;
}

/** Returns true if another server may do better. */
export function isServerFailure(error: unknown): error is KivaError {
  return [UnavailableError, UnknownOutcomeError, WrongClusterError].some(
    (it) => error instanceof it,
  );
}
