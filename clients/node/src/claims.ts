// Turns the names of a tenant into the keys under which the registry stores them.
import { domainToASCII } from "node:url";
import { ReeveError } from "./errors";

/** A tenant, or one of its names. A string is an id, a domain if it has a dot, or else a slug. */
export type Selector =
  | string
  | { id: string }
  | { domain: string }
  | { slug: string }
  /** `x-tenant: cho-ray` */
  | { header: string }
  /** `issuer|subject` */
  | { subject: string };

export type Kind = "id" | "domain" | "slug" | "header" | "subject";

/** A valid name in its normal form, such as `domain:cho-ray.example`. */
export type Key = `${Kind}:${string}`;

const ID = /^t_[\da-f]{12}$/;
const LABEL = /^[a-z\d](?:[a-z\d-]{0,61}[a-z\d])?$/;

export function isTenantId(text: string): boolean {
  return ID.test(text);
}

export function keyOf(selector: Selector): Key {
  if (typeof selector === "string") {
    if (ID.test(selector)) return `id:${selector}`;
    return selector.includes(".") || selector.includes("://") ? domainKey(selector) : slugKey(selector);
  }
  // JavaScript callers, and jobs with a missing field, can pass anything.
  const given = (selector as Partial<Record<Kind, unknown>> | null | undefined) ?? {};
  if (typeof given.id === "string") return check("id", given.id, ID.test(given.id));
  if (typeof given.domain === "string") return domainKey(given.domain);
  if (typeof given.slug === "string") return slugKey(given.slug);
  if (typeof given.header === "string") return headerKey(given.header);
  if (typeof given.subject === "string") return subjectKey(given.subject);
  throw new ReeveError("TENANT_UNNAMED", "a tenant is named by a string, or by id, domain, slug, header or subject");
}

export function splitKey(key: Key): [Kind, string] {
  const at = key.indexOf(":");
  return [key.slice(0, at) as Kind, key.slice(at + 1)];
}

/** Reads a `Host` header: ASCII, with an optional port and trailing dot. */
export function hostKey(host: string): Key {
  const [, name = "", port = "0"] = /^([\w.-]+?)\.?(?::(\d+))?$/.exec(host) ?? [];
  const domain = name.toLowerCase();
  const isAddress = /(?:^|\.)\d+$/.test(domain);
  const isValid = domain.length <= 253 && domain.split(".").every((label) => LABEL.test(label));
  return check("domain", isValid ? domain : host, isValid && !isAddress && Number(port) <= 65_535);
}

/** Also reads an http(s) URL, and letters outside ASCII. */
function domainKey(text: string): Key {
  const host = /^https?:\/\/([^/?#]*)/i.exec(text)?.[1] ?? text.replace(/\/$/, "");
  if (/^[ -~]*$/.test(host)) return hostKey(host);
  const port = /:\d+$/.exec(host)?.[0] ?? "";
  const name = host.slice(0, host.length - port.length);
  return hostKey(/[/\\?#@%:\s]/.test(name) ? host : domainToASCII(name) + port);
}

function slugKey(slug: string): Key {
  return check("slug", slug, slug.length <= 40 && LABEL.test(slug));
}

function headerKey(text: string): Key {
  const at = text.indexOf(":");
  const [name, value] = [text.slice(0, Math.max(at, 0)).trim(), text.slice(at + 1).trim()];
  return check("header", `${name.toLowerCase()}: ${value}`, /^[\w-]{1,64}$/.test(name) && /^[!-~]{1,128}$/.test(value));
}

function subjectKey(text: string): Key {
  return check("subject", text, /^[!-{}~]{1,255}\|[!-~]{1,255}$/.test(text));
}

function check(kind: Kind, text: string, isValid: boolean): Key {
  if (isValid) return `${kind}:${text}`;
  throw new ReeveError("TENANT_UNREADABLE", `${JSON.stringify(text.slice(0, 80))} is not a valid ${kind}`);
}
