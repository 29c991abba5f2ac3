// Draws the chains: enclosures in cabling order, each with its drives.

import { h } from "../lib/dom.js";
import { bytes, percent, plural } from "../lib/format.js";
import { badge } from "../lib/ui.js";
import { driveTone, fillOf, isMeasured, placeOf, stateBadge, toneOf } from "./model.js";

/** @import { Chain, Drive, Enclosure } from "./model.js" */

/**
 * An item is an enclosure or a drive, named by its id.
 * @typedef {object} MapView
 * @property {Map<number, Drive[]>} drives By enclosure, in the order of their bays.
 * @property {Set<string>} draining The items that are draining.
 * @property {string} selected
 * @property {string} tabStop The only item that the Tab key reaches.
 */

const DRIVES_PER_ROW = 12;
/** A drive that shows the name of its bay is wider. */
const BAYS_PER_ROW = 8;

/** Marks that convey the state of a drive without colour. */
const MARKS = { good: "", info: "↑", warn: "!", bad: "×", neutral: "–" };
const PREDICTION_MARK = "▲";

/**
 * @param {Chain} chain
 * @param {Enclosure[]} enclosures Those to show, from the head.
 * @param {MapView} view
 */
export function chainSection(chain, enclosures, view) {
  const total = plural(chain.enclosures.length, "enclosure");
  const hidden = enclosures.length < chain.enclosures.length;
  return h(
    "section",
    { class: "card chain", key: chain.id, "aria-label": `Chain ${chain.id}` },
    h(
      "header",
      null,
      h("h2", null, `Chain ${chain.id} `, chain.closed && badge("Ring", "info")),
      h("span", { class: "muted" }, hidden ? `${enclosures.length} of ${total}` : total),
    ),
    h("ol", null, enclosures.map((enclosure) => chassis(enclosure, chain, view))),
  );
}

/**
 * @param {Enclosure} enclosure
 * @param {Chain} chain
 * @param {MapView} view
 */
function chassis(enclosure, chain, view) {
  const { id, state, host, space, capacity } = enclosure;
  const drives = view.drives.get(id) ?? [];
  const position = chain.enclosures.indexOf(id);
  const tail = position === chain.enclosures.length - 1;
  const draining = view.draining.has(`${id}`);
  const perRow = drives.some((drive) => drive.hardware?.bay) ? BAYS_PER_ROW : DRIVES_PER_ROW;
  const columns = `${Math.max(1, Math.min(drives.length, perRow))}`;
  const place = position === 0 ? "Head" : tail ? "Tail" : `#${position + 1}`;
  return h(
    "li",
    { key: id, class: `chassis ${toneOf(state)} ${tail && !chain.closed ? "tail" : ""}` },
    h(
      "button",
      item(`${id}`, "plate", view),
      h("strong", null, `Enclosure ${id}`),
      " ",
      activity(enclosure, draining),
      " ",
      h("small", null, host ?? enclosure.admin),
    ),
    h(
      "div",
      { class: "bays", style: { "--columns": columns } },
      drives.map((drive) => bay(drive, draining || view.draining.has(drive.id), view)),
    ),
    h(
      "footer",
      null,
      h("span", null, place),
      h("span", null, isMeasured(space) && `${percent(fillOf(space))} of `, bytes(capacity)),
    ),
  );
}

/**
 * @param {Enclosure} enclosure
 * @param {boolean} draining
 */
function activity({ state, maintenance_seconds }, draining) {
  if (state !== "up") return stateBadge(state);
  if (maintenance_seconds !== null) return badge("Maintenance", "warn");
  return draining ? badge("Draining", "info") : stateBadge(state);
}

/**
 * @param {Drive} drive
 * @param {boolean} draining
 * @param {MapView} view
 */
function bay(drive, draining, view) {
  const predicts = drive.predicts_failure;
  const tone = draining && drive.state === "healthy" && !predicts ? "info" : driveTone(drive);
  const fill = fillOf(drive.space);
  const label = [
    `${placeOf(drive)}: ${drive.state}`,
    predicts && "predicts failure",
    drive.label && `label ${drive.label}`,
    draining && "draining",
    drive.present && `${percent(fill)} full`,
  ];
  const title = label.filter(Boolean).join(", ");
  const attributes = {
    ...item(drive.id, `bay ${tone}`, view),
    title,
    "aria-label": title,
    "data-mark": predicts && tone === "warn" ? PREDICTION_MARK : MARKS[tone],
    style: { "--fill": `${Math.ceil(fill * 100)}%` },
  };
  const name = drive.hardware?.bay;
  return h("button", attributes, name && h("small", null, shortBay(name)));
}

/**
 * Fits a name such as `Slot 04` into three characters. A number is never cut, because the rest
 * would name another bay.
 * @param {string} name
 */
function shortBay(name) {
  const short = name.replace(/^[a-z]{3,}[ _]?(?=\d+$)/i, "");
  return short.length <= 3 ? short : "…";
}

/**
 * @param {string} id
 * @param {string} classes
 * @param {MapView} view
 */
function item(id, classes, view) {
  return {
    type: "button",
    key: id,
    class: classes,
    tabindex: id === view.tabStop ? 0 : -1,
    "aria-current": id === view.selected && "true",
  };
}

/** Explains the colours and marks of the drives. */
export function legend() {
  /** @type {[keyof typeof MARKS, string, string, string?][]} */
  const entries = [
    ["good", "45%", "Healthy; the level shows the fill"],
    ["info", "30%", "Draining"],
    ["warn", "90%", "Slow, returned, too hot, or 90% full"],
    ["warn", "30%", "Predicts failure", PREDICTION_MARK],
    ["bad", "0%", "Failing or missing"],
    ["neutral", "0%", "Replaced"],
  ];
  const lines = entries.map(([tone, fill, text, mark = MARKS[tone]]) => {
    const sample = { class: `bay ${tone}`, "data-mark": mark, style: { "--fill": fill } };
    return h("li", null, h("span", sample), text);
  });
  return h("ul", { class: "bay-legend" }, lines);
}

/**
 * The item that a key leads to from `from`, if any.
 * @param {HTMLElement} map
 * @param {HTMLElement} from
 * @param {string} key
 * @returns {HTMLElement | undefined}
 */
export function neighbour(map, from, key) {
  const items = [...map.querySelectorAll("button")];
  const index = items.findIndex((one) => one === from);
  /** @param {HTMLElement} one */
  const isPlate = (one) => one.classList.contains("plate");
  switch (key) {
    case "ArrowLeft":
      return items[index - 1];
    case "ArrowRight":
      return items[index + 1];
    case "ArrowUp":
      return items.slice(0, index).findLast(isPlate);
    case "ArrowDown":
      return items.slice(index + 1).find(isPlate);
    case "Home":
      return items[0];
    case "End":
      return items.findLast(isPlate);
    default:
      return undefined;
  }
}
