// The panel beside the chain map.

import { h } from "../lib/dom.js";
import { NONE, bytes, count, duration, percent } from "../lib/format.js";
import { href } from "../lib/router.js";
import { badge, banner, button, card, facts, progress } from "../lib/ui.js";
import * as actions from "./actions.js";
import { legend } from "./chain-map.js";
import { hardwareFacts, healthFacts, healthWarning, identityFacts } from "./hardware.js";
import { fillOf, fillTone, isMeasured, placeOf, stateBadge, toneOf } from "./model.js";
import { needsReplacement } from "./replace.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Drive, Enclosure, Space, Status, Subject } from "./model.js" */
/** @typedef {actions.Context & {draining: Set<string>, close: () => void}} Panel */

/**
 * The content while nothing is selected.
 * @param {Status} status
 */
export function summary(status) {
  const states = Object.entries(status.drives.by_state).map(([state, drives]) =>
    h("li", null, stateBadge(state), h("strong", null, count(drives))),
  );
  const bays = "A drive shows its bay, if that is known. The others are in no physical order.";
  const help = "Select an enclosure or a drive for details. The arrow keys move through the map.";
  return card(
    { title: "Drives" },
    h("ul", { class: "tally" }, states),
    legend(),
    h("small", null, bays),
    h("small", null, help),
  );
}

/**
 * @param {Enclosure} enclosure
 * @param {Drive[]} drives
 * @param {Panel} panel
 */
export function enclosureDetails(enclosure, drives, panel) {
  const { id, state, maintenance_seconds: maintenance } = enclosure;
  const draining = panel.draining.has(`${id}`);
  const subject = { enclosure: id };
  const labels = [...Map.groupBy(drives, (drive) => drive.label ?? "")];
  const labelled = labels.flatMap(([label, some]) => (label ? `${label} (${some.length})` : []));
  return frame(
    `Enclosure ${id}`,
    panel,
    facts([
      ["State", [stateBadge(state), " ", draining && badge("Draining", "info")]],
      maintenance !== null && ["Maintenance", `${duration(maintenance)} left`],
      ["Host", enclosure.host ?? NONE],
      ["Admin port", enclosure.admin || NONE],
      ["Chain", enclosure.chain],
      ["Drives", `${enclosure.drives_healthy} of ${enclosure.drives} healthy`],
      ["Labels", labelled.join(", ") || NONE],
      ["Shards", count(enclosure.shards)],
      ["Metadata", enclosure.meta ? "Holds replicas" : "No replicas"],
      ["Capacity", bytes(enclosure.capacity)],
    ]),
    usage(enclosure.space),
    h(
      "div",
      { class: "actions" },
      drainButton(subject, panel),
      actions.maintenance(enclosure, panel),
      actions.label(subject, labels.length === 1 ? (labels[0]?.[0] ?? "") : "", panel),
      (state === "down" || state === "suspect") && actions.fail(subject, panel),
      (draining || state === "out") && actions.remove(subject, enclosure.shards, panel),
    ),
  );
}

/**
 * @param {Drive} drive
 * @param {Enclosure} enclosure
 * @param {Panel} panel
 */
export function driveDetails(drive, enclosure, panel) {
  const replaced = drive.state === "replaced";
  const draining = panel.draining.has(drive.id);
  const leaving = !replaced && (draining || panel.draining.has(`${enclosure.id}`));
  const subject = { drive: drive.id };
  const guide = { class: "button small primary", href: href(["replace"], { drive: drive.id }) };
  return frame(
    placeOf(drive),
    panel,
    healthWarning(drive),
    drive.reason && banner(toneOf(drive.state), drive.reason),
    drive.twins.length > 0 && banner("warn", `Also found in ${drive.twins.join("; ")}`),
    facts([
      ["State", [stateBadge(drive.state), " ", leaving && badge("Draining", "info")]],
      ...identityFacts(drive, enclosure),
      ["UUID", h("code", null, drive.id)],
      ["Folder", drive.folder ? h("code", null, drive.folder) : NONE],
      ["Label", drive.label ?? NONE],
      ["Shards", count(drive.shards)],
      ["Scrubbed", drive.scrub ? `${drive.scrub.percent}%` : NONE],
      ["Capacity", bytes(drive.capacity)],
    ]),
    usage(drive.space),
    h(
      "div",
      { class: "actions" },
      needsReplacement(drive) && h("a", guide, "Replace"),
      actions.locate(drive),
      !replaced && [drainButton(subject, panel), actions.fail(subject, panel)],
      !replaced && actions.label(subject, drive.label ?? "", panel),
      (draining || replaced) && actions.remove(subject, drive.shards, panel),
    ),
    drive.hardware && [h("h3", null, "Hardware"), hardwareFacts(drive.hardware)],
    drive.hardware && [h("h3", null, "NVMe health"), healthFacts(drive.health)],
  );
}

/**
 * @param {string} title
 * @param {Panel} panel
 * @param {Child[]} children
 */
function frame(title, { close }, ...children) {
  const name = "Close the details";
  const closer = button("", close, { kind: "quiet", small: true, icon: "close", name });
  return card({ title, actions: closer }, ...children);
}

/**
 * @param {Subject} subject
 * @param {Panel} panel
 */
function drainButton(subject, panel) {
  return panel.draining.has(`${subject.drive ?? subject.enclosure}`)
    ? actions.cancelDrain(subject, panel)
    : actions.drain([subject], panel);
}

/** @param {Space | null} space */
function usage(space) {
  if (!space || !isMeasured(space)) return null;
  const fill = fillOf(space);
  return h(
    "div",
    { class: "meter" },
    progress(fill, "Fill", fillTone(fill)),
    h("small", null, `${bytes(space.used)} used (${percent(fill)}), ${bytes(space.free)} free`),
  );
}
