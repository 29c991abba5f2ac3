// The buckets, users and background work to which quotas and QoS policies apply.

import { h } from "../lib/dom.js";
import { capitalized, parseBytes } from "../lib/format.js";
import { href } from "../lib/router.js";
import { badge } from "../lib/ui.js";
import { inline, literal } from "./common.js";

/** @import { Field } from "../lib/form.js" */

/**
 * Exactly one property is set.
 * @typedef {{bucket?: string, user?: string, built_in?: string}} Tenant
 */

/** @type {Field[]} */
export const TENANT_FIELDS = [
  {
    name: "scope",
    label: "Applies to",
    type: "select",
    options: [
      ["bucket", "A bucket"],
      ["user", "A user"],
    ],
  },
  { name: "name", label: "Name", required: true },
];

/**
 * @param {Record<string, string>} values The values of `TENANT_FIELDS`.
 * @returns {Tenant}
 */
export function enteredTenant({ scope, name }) {
  return scope === "user" ? { user: name } : { bucket: name };
}

/**
 * The tenant of a row, without the row's other properties.
 * @param {Tenant} row
 * @returns {Tenant}
 */
export function tenantOf({ bucket, user, built_in }) {
  return { bucket, user, built_in };
}

/** @param {Tenant} tenant */
export function tenantName({ bucket, user, built_in: builtIn }) {
  return builtIn ?? (bucket === undefined ? `user ${user}` : `bucket ${bucket}`);
}

/** @param {Tenant} tenant */
export function tenantCell({ bucket, user = "", built_in: builtIn }) {
  if (builtIn) return inline(capitalized(builtIn), badge("Built in"));
  const target = bucket === undefined ? href(["users"], { user }) : href(["bucket"], { bucket });
  const kind = badge(bucket === undefined ? "User" : "Bucket", "info");
  return inline(h("a", { href: target }, literal(bucket ?? user)), kind);
}

/**
 * Parses a size; an empty field or a word such as `unlimited` gives `null`.
 * @param {string | undefined} text
 * @param {(text: string) => number | null} [parse]
 */
export function sizeOrNull(text, parse = parseBytes) {
  if (!text || /^(unlimited|none|off)?$/i.test(text.trim())) return null;
  const size = parse(text);
  if (size === null) throw new Error(`"${text}" is not a size: write it like 500 MiB or 2 TB`);
  // JSON would round a larger number, and turn infinity into `null`, which removes the limit.
  if (!Number.isSafeInteger(size)) throw new Error("for 8 PiB or more, use the command line");
  return size;
}

/**
 * The values of a form that differ from those that it showed. The others are not sent, so they keep
 * what they have now.
 * @template {string} Name
 * @param {Record<Name, number | boolean | null>} values
 * @param {Record<NoInfer<Name>, number | boolean | null>} [shown]
 */
export function changes(values, shown) {
  const names = /** @type {Name[]} */ (Object.keys(values));
  const changed = names.filter((name) => values[name] !== (shown?.[name] ?? null));
  if (changed.length === 0) throw new Error("there is nothing to save: change a value, or cancel");
  return Object.fromEntries(changed.map((name) => [name, values[name]]));
}
