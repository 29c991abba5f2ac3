// The page that adds, drains and removes enclosures.

import { get } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { NONE, bytes, capitalized, count, percent, plural } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { table } from "../lib/table.js";
import { badge, button, card, empty, pageHeader, progress } from "../lib/ui.js";
import * as actions from "./actions.js";
import { addEnclosure } from "./add.js";
import { complete, fillOf, fillTone, isMeasured, nameOf, stateBadge } from "./model.js";
import { movementCard } from "./repairs.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Column } from "../lib/table.js" */
/** @import { Drain, Enclosure, Moves, Space, Status, Subject } from "./model.js" */
/** @typedef {Enclosure & {draining: boolean}} Row */

const TITLE = "Growth and drain";
const DESCRIPTION = "Every change shows its plan before any data moves.";

/** @param {Page} page */
export function render(page) {
  /** @type {Set<number>} */
  const chosen = new Set();
  const top = h("div", { class: "page" }, pageHeader(TITLE, DESCRIPTION));
  const drainButton = h("div", { class: "actions" });
  const enclosures = table({
    label: "Enclosures",
    columns: columns(chosen, drawChoice),
    key: (row) => row.id,
    filter: (row) => `enclosure ${row.id} ${row.host ?? ""} ${row.state}`,
    empty: () => empty("No enclosures"),
    pageSize: 25,
  });
  page.root.append(
    top,
    card({ title: "Enclosures", actions: drainButton, flush: true }, enclosures.element),
  );
  const context = { signal: page.signal, refresh: poll(page, load) };

  async function load() {
    /** @type {[Status, Moves]} */
    const [status, moves] = await Promise.all([
      get("/status", page.signal).then(complete),
      get("/moves", page.signal),
    ]);
    const add = () => addEnclosure(status, context);
    patch(
      top,
      pageHeader(TITLE, DESCRIPTION, button("Plan growth", add, { kind: "primary", icon: "plus" })),
      movementCard(moves, status, context.refresh),
      moves.drains.length > 0 && drains(moves.drains, context),
    );
    const draining = new Set(moves.drains.map((drain) => drain.enclosure));
    const rows = status.enclosures.map((one) => ({ ...one, draining: draining.has(one.id) }));
    for (const id of chosen) {
      if (!rows.some((row) => row.id === id && !row.draining)) chosen.delete(id);
    }
    enclosures.set(rows);
    drawChoice();
  }

  function drawChoice() {
    const subjects = [...chosen].sort((a, b) => a - b).map((enclosure) => ({ enclosure }));
    const hint = chosen.size > 0 ? `${chosen.size} selected` : "Select the enclosures to drain";
    patch(drainButton, h("small", null, hint), actions.drain(subjects, context));
  }
}

/**
 * @param {Set<number>} chosen
 * @param {() => void} onChoice
 * @returns {Column<Row>[]}
 */
function columns(chosen, onChoice) {
  /** @param {Row} row */
  const name = ({ id, draining }) => {
    const onchange = () => {
      if (!chosen.delete(id)) chosen.add(id);
      onChoice();
    };
    const box = { type: "checkbox", checked: chosen.has(id), disabled: draining, onchange };
    return h(
      "div",
      { class: "choice" },
      h("input", { ...box, "aria-label": `Select enclosure ${id}` }),
      h("a", { href: href(["chains"], { select: `${id}` }) }, `Enclosure ${id}`),
    );
  };
  return [
    { label: "Enclosure", cell: name, sort: (row) => row.id },
    { label: "Host", cell: (row) => row.host ?? NONE, sort: (row) => row.host ?? "" },
    {
      label: "State",
      cell: (row) => [stateBadge(row.state), " ", row.draining && badge("Draining", "info")],
      sort: (row) => row.state,
    },
    { label: "Chain", numeric: true, cell: (row) => row.chain, sort: (row) => row.chain },
    { label: "Drives", numeric: true, cell: (row) => row.drives, sort: (row) => row.drives },
    { label: "Shards", numeric: true, cell: (row) => count(row.shards), sort: (row) => row.shards },
    { label: "Capacity", numeric: true, cell: (r) => bytes(r.capacity), sort: (r) => r.capacity },
    { label: "Fill", cell: (row) => fillBar(row.space), sort: (row) => fillOf(row.space) },
  ];
}

/** @param {Space | null} space */
function fillBar(space) {
  if (!isMeasured(space)) return NONE;
  const fill = fillOf(space);
  const bar = progress(fill, "Fill", fillTone(fill));
  return h("div", { class: "inline-meter" }, bar, h("span", null, percent(fill)));
}

/**
 * @param {Drain[]} list
 * @param {actions.Context} context
 */
function drains(list, context) {
  const lines = list.map(({ drive, enclosure, shards }) => {
    /** @type {Subject} */
    const subject = drive === null ? { enclosure: Number(enclosure) } : { drive };
    const select = `${drive ?? enclosure}`;
    return h(
      "li",
      { key: select },
      h("a", { href: href(["chains"], { select }) }, capitalized(nameOf(subject))),
      h("span", { class: "muted" }, shards > 0 ? `${plural(shards, "shard")} left` : "Empty"),
      actions.cancelDrain(subject, context),
      actions.remove(subject, shards, context),
    );
  });
  return card({ title: "Drains", flush: true }, h("ul", { class: "drains" }, lines));
}
