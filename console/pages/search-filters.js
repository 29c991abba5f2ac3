// The fields of the search form, and the expression that they stand for.

import { parseBytes } from "../lib/format.js";

/** @import { Field } from "../lib/form.js" */

/**
 * A field, and the condition for a value that is not empty.
 * @typedef {Field & {condition: (value: string) => string}} Filter
 */

/** @type {Filter[]} */
export const FILTERS = [
  {
    name: "name",
    label: "Key contains",
    condition: (part) => {
      const patterns = spellings(`%${part.replace(/[%_!]/g, "!$&")}%`);
      const tests = patterns.map((pattern) => `LOWER(key) LIKE LOWER(${pattern}) ESCAPE '!'`);
      return tests.length > 1 ? `(${tests.join(" OR ")})` : tests.join("");
    },
  },
  {
    name: "subject",
    label: "Subject",
    placeholder: "cat (needs image labels)",
    condition: (word) => `${quoted(word.trim().toLowerCase())} IN external.labels.subjects`,
  },
  {
    name: "type",
    label: "Type",
    type: "select",
    options: [["", "Any"], ["image", "Images"], ["video", "Video"], ["audio", "Audio"]],
    condition: (type) => `COALESCE(file.type, content_type) LIKE ${quoted(`${type}/%`)}`,
  },
  {
    name: "tag",
    label: "Tag",
    placeholder: "show=north",
    condition: (tag) => {
      const [name = "", ...value] = tag.split("=");
      const field = `tags.${quoted(name, '"')}`;
      if (value.length === 0) return `${field} IS NOT NULL`;
      const all = spellings(value.join("="));
      // With the bare field, the server would warn that each spelling misses the others, and take
      // a % for a mistaken wildcard.
      const isPlain = all.length === 1 && !tag.includes("%");
      return isPlain ? `${field} = ${all}` : `COALESCE(${field}, '') IN (${all.join(", ")})`;
    },
  },
  {
    name: "size",
    label: "Minimum size",
    placeholder: "100 MiB",
    condition: (text) => {
      const size = parseBytes(text);
      if (size === null) throw new Error(`"${text}" is not a size: enter one such as 100 MiB`);
      return `size >= ${size}`;
    },
  },
  {
    name: "since",
    label: "Modified since",
    attributes: { type: "date", max: "9999-12-31" },
    condition: (day) => {
      const midnight = new Date(`${day}T00:00`).toJSON();
      if (!midnight) throw new Error(`"${day}" is not a date: enter one such as 2030-01-31`);
      return `modified >= ${quoted(midnight)}`;
    },
  },
  {
    name: "location",
    label: "Location",
    type: "select",
    options: [
      ["", "Any"],
      ["local", "On the drives"],
      ["premigrated", "On the drives and a tier"],
      ["migrated", "On a tier"],
    ],
    condition: (location) => `location = ${quoted(location)}`,
  },
  {
    name: "expression",
    label: "Expression",
    placeholder: "tags.show = 'north' AND video.height >= 2160",
    condition: (expression) => `(${expression})`,
  },
];

/**
 * The expression that requires every filter with a value; empty if there is none.
 * @param {Record<string, string>} values
 */
export function expressionOf(values) {
  const used = FILTERS.filter(({ name }) => values[name]?.trim());
  // An expression that stands alone is sent as typed, so that errors give the right position.
  if (used.every(({ name }) => name === "expression")) return values.expression?.trim() ?? "";
  return used.map(({ name, condition }) => condition(values[name] ?? "")).join(" AND ");
}

/**
 * The SQL strings of a text with composed and with separate accents.
 * @param {string} text
 */
function spellings(text) {
  return [...new Set([text, text.normalize("NFC"), text.normalize("NFD")])].map((it) => quoted(it));
}

/**
 * An SQL string or, with double quotes, a name.
 * @param {string} text
 */
function quoted(text, quote = "'") {
  return quote + text.replaceAll(quote, quote + quote).replace(/[*?]/g, "\\$&") + quote;
}
