// A line chart over time. The pointer and the arrow keys read out single samples.

import { h, patch, svg } from "../lib/dom.js";
import { NONE } from "../lib/format.js";

/**
 * @template Sample
 * @typedef {object} ChartOptions
 * @property {string} title
 * @property {[string, (sample: Sample) => number | null][]} series One or two names and values.
 * @property {(value: number) => string} format
 * @property {1000 | 1024} base The step between the units of `format`.
 */

const WINDOW_MS = 15 * 60_000;
const SHORTEST_WINDOW_MS = 60_000;
/** A line is interrupted where samples are further apart than this. */
const GAP_MS = 30_000;

/**
 * @template {{time_ms: number}} Sample
 * @param {ChartOptions<Sample>} options
 * @returns {{element: HTMLElement, set: (samples: Sample[]) => void}}
 */
export function chart({ title, series, format, base }) {
  const element = h("section", { class: "card chart", "aria-label": title });
  /** @type {Sample[]} */
  let samples = [];
  /** @type {number | null} */
  let cursorMs = null;

  /** @param {number | null} ms The time to read out; `null` for the newest. */
  function draw(ms) {
    cursorMs = ms;
    const sample = ms === null ? samples.at(-1) : samples[nearest(samples, ms)];
    const readout = series.map(([name, valueOf], index) => {
      const value = sample ? valueOf(sample) : null;
      const text = h("strong", null, value === null ? NONE : format(value));
      return h("span", { class: `series-${index}` }, `${name} `, text);
    });
    const live = { class: "readout", "aria-live": ms === null ? "off" : "polite" };
    patch(
      element,
      h("header", null, h("h2", null, title), h("div", live, readout)),
      samples.length < 2
        ? h("div", { class: "empty" }, "Collecting samples…")
        : plot(ms === null ? undefined : sample),
    );
  }

  /** @param {Sample | undefined} marked */
  function plot(marked) {
    const end = samples.at(-1)?.time_ms ?? 0;
    const covered = end - (samples[0]?.time_ms ?? end);
    const span = Math.min(WINDOW_MS, Math.max(SHORTEST_WINDOW_MS, covered));
    const values = series.flatMap(([, valueOf]) => samples.map((one) => valueOf(one) ?? 0));
    const top = roundUp(Math.max(...values), base);
    /** @param {Sample} sample */
    const x = (sample) => 100 - ((end - sample.time_ms) / span) * 100;
    const visible = samples.filter((sample) => x(sample) >= 0);
    const lines = series.map(([, valueOf], index) =>
      svg("g", { class: `series-${index}` }, runs(visible, valueOf).map((run) =>
        line(run.map((sample) => [x(sample), 100 - ((valueOf(sample) ?? 0) / top) * 100])),
      )),
    );
    const area = {
      class: "plot",
      tabindex: 0,
      role: "img",
      "aria-label": `${title} over time. The arrow keys select a sample.`,
      onpointermove: (/** @type {PointerEvent} */ event) => {
        const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
        draw(end - ((box.right - event.clientX) / box.width) * span);
      },
      onpointerleave: () => draw(null),
      onblur: () => draw(null),
      onkeydown: step,
    };
    const canvas = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none" }, lines);
    return h(
      "figure",
      null,
      axis("y-axis", [top, top / 2, 0].map(format)),
      h("div", area, canvas, marked && cursor(x(marked), marked.time_ms)),
      axis("x-axis", [end - span, end - span / 2, end].map(clock)),
    );
  }

  /** @param {KeyboardEvent} event */
  function step({ key }) {
    const offset = key === "ArrowLeft" ? -1 : key === "ArrowRight" ? 1 : 0;
    const index = cursorMs === null ? samples.length - 1 : nearest(samples, cursorMs);
    if (offset !== 0) draw(samples[index + offset]?.time_ms ?? cursorMs);
  }

  draw(null);
  return {
    element,
    set(next) {
      samples = next;
      draw(cursorMs);
    },
  };
}

/**
 * The index of the sample that is closest to a time.
 * @param {{time_ms: number}[]} samples
 * @param {number} ms
 */
function nearest(samples, ms) {
  const distances = samples.map((sample) => Math.abs(sample.time_ms - ms));
  return distances.indexOf(Math.min(...distances));
}

/**
 * Splits the samples where values are missing.
 * @template {{time_ms: number}} Sample
 * @param {Sample[]} samples
 * @param {(sample: Sample) => number | null} valueOf
 */
function runs(samples, valueOf) {
  /** @type {Sample[][]} */
  const result = [];
  for (const sample of samples.filter((one) => valueOf(one) !== null)) {
    const run = result.at(-1);
    if (run && sample.time_ms - (run.at(-1)?.time_ms ?? 0) <= GAP_MS) run.push(sample);
    else result.push([sample]);
  }
  return result;
}

/** @param {[number, number][]} points */
function line(points) {
  const d = `M${points.map(([x, y]) => `${x.toFixed(2)} ${y.toFixed(2)}`).join("L")}`;
  const closed = `${d}V100H${points[0]?.[0].toFixed(2)}Z`;
  return [svg("path", { class: "area", d: closed }), svg("path", { class: "line", d })];
}

/**
 * A round number, at least `value`, whose half is also round in the displayed unit.
 * @param {number} value
 * @param {number} base
 */
function roundUp(value, base) {
  const unit = base ** Math.floor(Math.log(Math.max(1, value)) / Math.log(base));
  const steps = [2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600];
  return unit * (steps.find((step) => step * unit >= value) ?? base);
}

/**
 * @param {string} name
 * @param {string[]} labels
 */
function axis(name, labels) {
  return h("div", { class: name }, labels.map((label) => h("span", null, label)));
}

/**
 * @param {number} x
 * @param {number} ms
 */
function cursor(x, ms) {
  return h("div", { class: "cursor", style: { left: `${x}%` } }, h("span", null, clock(ms)));
}

/** @param {number} ms */
function clock(ms) {
  return new Date(ms).toLocaleTimeString("sv-SE");
}
