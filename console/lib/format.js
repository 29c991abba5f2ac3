// Formats quantities for display, and parses those that people type.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/** Shown in place of a value that is unknown. */
export const NONE = "–";

/** @param {number | null | undefined} value */
export function bytes(value) {
  if (value === null || value === undefined) return NONE;
  let unit = 0;
  for (; Math.abs(value) >= 1023.5 && unit < UNITS.length - 1; unit++) value /= 1024;
  return `${Number(value.toFixed(unit === 0 || value >= 100 ? 0 : 1))} ${UNITS[unit]}`;
}

/**
 * A size that `parseBytes` reads back unchanged, for a form; an empty string if there is none.
 * @param {number | null | undefined} value
 */
export function exactBytes(value) {
  if (value === null || value === undefined) return "";
  const power = (/** @type {number} */ base) =>
    [5, 4, 3, 2, 1].find((one) => value > 0 && value % base ** one === 0) ?? 0;
  const [binary, decimal] = [power(1024), power(1000)];
  if (binary >= decimal) return `${value / 1024 ** binary} ${UNITS[binary]}`;
  return `${value / 1000 ** decimal} ${UNITS[decimal]?.replace("i", "")}`;
}

/**
 * Parses a size as commands do: `64MiB`, `10G` or `7.68 TB`. Returns `null` for any other text.
 * @param {string} text
 */
export function parseBytes(text) {
  const match = /^([\d_]*)\.?([\d_]*)\s*(?:([kmgtp])(i?b?)|b|bytes?)?$/i.exec(text.trim());
  if (!match) return null;
  const [whole, fraction = ""] = match.slice(1, 3).map((digits) => digits.replaceAll("_", ""));
  const power = match[3] ? "kmgtp".indexOf(match[3].toLowerCase()) + 1 : 0;
  // "1.5" lacks its unit, and "1.000" may mean a thousand.
  if (!(whole || fraction) || (fraction && power === 0)) return null;
  const factor = (match[4]?.toLowerCase() === "b" ? 1000n : 1024n) ** BigInt(power);
  return Number((BigInt(`${whole}${fraction}`) * factor) / 10n ** BigInt(fraction.length));
}

/**
 * Parses bytes per second as commands do: `100MB/s` or `800Mbit/s`. Returns `null` for other text,
 * and for `Mb`, which may mean bytes or bits.
 * @param {string} text
 */
export function parseRate(text) {
  if (bitsWarning(text)) return null;
  const size = text.replace(/\/\s*s\s*$/i, "").trim();
  const unit = /bits?$/i.exec(size) ?? /[bB]ps$/.exec(size);
  if (!unit) return parseBytes(size);
  const amount = parseBytes(`${size.slice(0, unit.index)}B`);
  return amount === null || unit[0] === "Bps" ? amount : Math.ceil(amount / 8);
}

/** @type {[RegExp, number][]} Months and years have their average lengths. */
const TIME_UNITS = [
  [/^(s|secs?|seconds?)$/i, 1],
  [/^(m|mins?|minutes?)$/i, 60],
  [/^(h|hrs?|hours?)$/i, 3600],
  [/^(d|days?)$/i, 86400],
  [/^(w|wks?|weeks?)$/i, 604800],
  [/^months?$/i, 2630016],
  [/^(y|yrs?|years?)$/i, 31557600],
];

/**
 * Parses a duration into seconds as commands do: `1h30m` or `6 months`. Returns `null` for other
 * text, and for `M`, which may mean minutes or months.
 * @param {string} text
 */
export function parseDuration(text) {
  const part = /(\d+(?:\.\d+)?)\s*([a-z]+)\s*/gi;
  if (!text.trim() || text.replace(part, "").trim()) return null;
  let seconds = 0;
  for (const [, number, name = ""] of text.matchAll(part)) {
    const unit = TIME_UNITS.find(([names]) => names.test(name));
    if (!unit || name === "M") return null;
    seconds += Number(number) * unit[1];
  }
  return Math.round(seconds);
}

/** @param {string} text A rate. */
export function bitsWarning(text) {
  const stem = /^\s*(.*)b\s*(\/\s*[sS]\s*)?$/.exec(text)?.[1];
  return stem ? `This is ambiguous: write ${stem}B/s for bytes, or ${stem}bit/s for bits.` : "";
}

/** @param {string} text A prefix as it is typed. */
export function starWarning(text) {
  if (!text.replaceAll("\\*", "").includes("*")) return "";
  return "A star is not a wildcard: write only the beginning of the keys, or \\* for a real star.";
}

/**
 * The prefix that a typed one stands for, as S3 takes it. Throws if it has a bare star.
 * @param {string} text
 */
export function parsePrefix(text) {
  const refusal = starWarning(text);
  if (refusal) throw new Error(refusal);
  return text.replaceAll("\\*", "*");
}

/**
 * A prefix as it is typed, and as the admin API takes it.
 * @param {string} prefix
 */
export function typedPrefix(prefix) {
  return prefix.replaceAll("*", "\\*");
}

/** @param {number} value Bytes per second. */
export function rate(value) {
  return `${bytes(value)}/s`;
}

/** @param {number | null | undefined} value */
export function count(value) {
  return value === null || value === undefined ? NONE : value.toLocaleString("en-US");
}

/**
 * A count with its noun: `1 drive`, `24 drives`.
 * @param {number} value
 * @param {string} noun
 * @param {string} [nouns]
 */
export function plural(value, noun, nouns = `${noun}s`) {
  return `${count(value)} ${value === 1 ? noun : nouns}`;
}

/** @param {number} share From 0 to 1. */
export function percent(share) {
  return share > 0 && share < 0.01 ? "<1%" : `${Math.floor(share * 100 + 1e-9)}%`;
}

/**
 * A duration in its two largest units: `3 h 20 min`.
 * @param {number | null | undefined} seconds
 */
export function duration(seconds) {
  if (seconds === null || seconds === undefined) return NONE;
  const whole = Math.max(0, Math.round(seconds));
  const parts = [
    `${Math.floor(whole / 86400)} d`,
    `${Math.floor(whole / 3600) % 24} h`,
    `${Math.floor(whole / 60) % 60} min`,
    `${whole % 60} s`,
  ];
  const first = parts.findIndex((part) => !part.startsWith("0"));
  if (first < 0) return "0 s";
  return parts.slice(first, first + 2).filter((part) => !part.startsWith("0")).join(" ");
}

/**
 * A local date and time: `2030-01-31 14:05:09`.
 * @param {number | string | null | undefined} when Unix milliseconds, or an RFC 3339 time.
 */
export function time(when) {
  const date = new Date(when ?? NaN);
  return Number.isNaN(date.getTime()) ? NONE : date.toLocaleString("sv-SE");
}

/** @param {string} text */
export function capitalized(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** @param {unknown} error */
export function message(error) {
  return capitalized(error instanceof Error ? error.message : String(error));
}
