/** Checks of arguments, for callers without a type checker. */

import { InvalidError } from "./errors.js";

/** For each option, its `typeof`; "key" if it is checked where it is used. */
export type OptionTypes<T> = Record<
  keyof T,
  "bigint" | "boolean" | "number" | "object" | "string" | "key"
>;

/** Refuses unknown options and wrong types. A misspelt bound would otherwise mean all keys. */
export function checkOptions<T>(call: string, options: T, types: OptionTypes<T>): void {
  const known = () => Object.keys(types).join(", ");
  if (Object.prototype.toString.call(options) !== "[object Object]") {
    throw new InvalidError(`${call} takes an object with ${known()}; not ${typeName(options)}`);
  }
  for (const name in options) {
    if (!Object.hasOwn(types, name)) {
      throw new InvalidError(`${call} has no option "${name}", only ${known()}`);
    }
    const value = options[name];
    // As from `tls: isProduction && files`.
    const isAbsent = value == null || (value === false && types[name] === "object");
    if (!isAbsent && types[name] !== "key") checkType(name, value, types[name]);
  }
}

/** Refuses a further object of options, as Deno KV takes it. An index, as from `map`, may pass. */
export function checkNoMoreOptions(call: string, [more]: readonly unknown[]): void {
  if (more && typeof more === "object") {
    throw new InvalidError(`${call} takes no further object of options`);
  }
}

export function checkType(name: string, value: unknown, type: string): void {
  // JSON keeps a saved timestamp as its digits. A number would be rounded.
  if (type === "bigint" && typeof value === "string" && /^\d+$/.test(value)) return;
  const found: string = typeof value;
  if (found !== type) throw new InvalidError(`${name} must be ${type}, not ${typeName(value)}`);
}

/** Names the type of a value for an error, which must not show the value. */
export function typeName(value: unknown): string {
  if (value === null) return "null";
  return typeof value === "object" ? (value.constructor?.name ?? "object") : typeof value;
}

/** Returns text that has a form in UTF-8. Node would give all lone surrogates the same bytes. */
export function wellFormed(text: string): string {
  if (text.isWellFormed()) return text;
  throw new InvalidError("a key has half of a surrogate pair, as after cutting an emoji");
}
