// Wraps methods of other libraries' objects.

export type Method = (...args: unknown[]) => unknown;

export function hasMethods(value: unknown, ...names: string[]): value is object {
  if (typeof value !== "object" || value === null) return false;
  return names.every((name) => typeof (value as Record<string, unknown>)[name] === "function");
}

/** Replaces the method on this object alone, if it has one. `wrapper` gets the original first. */
export function wrapMethod(target: object, name: string, wrapper: (original: Method, ...args: never[]) => unknown) {
  const methods = target as Record<string, Method | undefined>;
  const original = methods[name]?.bind(target);
  if (original) methods[name] = (...args) => wrapper(original, ...(args as never[]));
}
