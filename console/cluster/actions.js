// The buttons that change drives and enclosures. A change that moves data shows its plan first.

import { ApiError, path, post, readOnly } from "../lib/api.js";
import { confirmDialog, dialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { capitalized, plural } from "../lib/format.js";
import { toast } from "../lib/toast.js";
import { banner, button, errorBanner, prose } from "../lib/ui.js";
import { nameOf } from "./model.js";
import { confirmPlan } from "./plan.js";

/** @import { Drive, Enclosure, Subject } from "./model.js" */
/** @typedef {{signal: AbortSignal, refresh: () => Promise<void>}} Context */

/** @type {[string, string][]} */
const MAINTENANCE_SECONDS = [
  ["1800", "30 minutes"],
  ["7200", "2 hours"],
  ["28800", "8 hours"],
  ["86400", "1 day"],
];

/**
 * Drains the subjects together, so that no shard moves twice.
 * @param {Subject[]} subjects
 * @param {Context} context
 */
export function drain(subjects, context) {
  const run = async () => {
    const request = {
      enclosures: subjects.flatMap((subject) => subject.enclosure ?? []),
      drive_ids: subjects.flatMap((subject) => subject.drive ?? []),
    };
    const names = subjects.map(nameOf).join(", ");
    const change = {
      request,
      title: `Drain ${names}`,
      effect: "A drain moves all shards to other drives, and does not reduce redundancy.",
      submit: "Start drain",
      apply: () => post("/moves/drain", request),
    };
    if (await confirmPlan({ kind: "drain", ...change }, context.signal)) {
      await report(`Draining ${names}.`, context);
    }
  };
  const disabled = subjects.length === 0 && "Select at least one enclosure";
  return button("Plan drain", run, { small: true, disabled });
}

/**
 * @param {Subject} subject
 * @param {Context} context
 */
export function cancelDrain(subject, context) {
  const run = async () => {
    await post(route(subject, "drain"), { undo: true });
    await report(`Cancelled the drain of ${nameOf(subject)}.`, context);
  };
  return button("Cancel drain", run, { small: true, disabled: readOnly() });
}

/**
 * Gives up a drive or an enclosure, so that its shards are rebuilt at once.
 * @param {Subject} subject
 * @param {Context} context
 */
export function fail(subject, context) {
  const run = async () => {
    const name = nameOf(subject);
    const change = {
      request: subject,
      title: `Rebuild ${name}`,
      effect:
        `The cluster stops using ${name} and rebuilds its shards from other drives. ` +
        "Redundancy is reduced until the rebuild ends. If it still works, drain it instead.",
      submit: subject.drive ? "Fail the drive" : "Mark the enclosure out",
      apply: () => post(route(subject, subject.drive ? "fail" : "out")),
    };
    if (await confirmPlan({ kind: "fail", ...change }, context.signal)) {
      await report(`Rebuilding the shards of ${name}.`, context);
    }
  };
  return button("Plan rebuild", run, { small: true });
}

/**
 * @param {Subject} subject
 * @param {number} shards The number that it still holds.
 * @param {Context} context
 */
export function remove(subject, shards, context) {
  const name = nameOf(subject);
  const run = async () => {
    const removed = await confirmDialog({
      title: `Remove ${name}`,
      body: h("p", null, `${capitalized(name)} leaves the cluster for good. Its files remain.`),
      submit: "Remove",
      danger: true,
      action: () => post(route(subject, "remove")),
    });
    if (removed) await report(`Removed ${name}.`, context);
  };
  const disabled = readOnly() || (shards > 0 && `It still holds ${plural(shards, "shard")}`);
  return button("Remove", run, { small: true, kind: "danger", disabled });
}

/**
 * Starts or ends maintenance.
 * @param {Enclosure} enclosure
 * @param {Context} context
 */
export function maintenance({ id, maintenance_seconds }, context) {
  const target = route({ enclosure: id }, "maintenance");
  const end = async () => {
    await post(target, { undo: true });
    await report(`Ended the maintenance of enclosure ${id}.`, context);
  };
  const start = async () => {
    const started = await formDialog({
      title: `Maintenance of enclosure ${id}`,
      intro: "Stopping the enclosure triggers no rebuild, and reduces redundancy until it returns.",
      fields: [{ name: "for", label: "Duration", type: "select", options: MAINTENANCE_SECONDS }],
      submit: "Start maintenance",
      onSubmit: (values, { signal }) => startMaintenance(id, Number(values.for), signal),
    });
    if (started) await report(`Enclosure ${id} is in maintenance.`, context);
  };
  const options = { small: true, disabled: readOnly() };
  return maintenance_seconds === null
    ? button("Maintenance", start, options)
    : button("End maintenance", end, options);
}

/**
 * Offers to force a maintenance that the cluster refuses.
 * @param {number} id
 * @param {number} for_seconds
 * @param {AbortSignal} parent
 * @returns {Promise<boolean>} Whether the maintenance started.
 */
async function startMaintenance(id, for_seconds, parent) {
  const target = route({ enclosure: id }, "maintenance");
  try {
    await post(target, { for_seconds });
    return true;
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 409)) throw error;
    const effect = "If you force the maintenance and stop the enclosure, requests can fail.";
    return confirmDialog({
      title: `Enclosure ${id} is not safe to stop`,
      body: [errorBanner(error), h("p", null, effect)],
      submit: "Force maintenance",
      parent,
      danger: true,
      action: () => post(target, { for_seconds, force: true }),
    });
  }
}

/**
 * Switches the LED of a drive's bay. The API does not report its state, so there are two buttons.
 * @param {Drive} drive
 */
export function locate({ id, enclosure, hardware }) {
  /** @param {{off: boolean}} request */
  const send = async (request) => {
    const { bay, on } = await post(route({ drive: id }, "locate"), request);
    toast(`The LED of bay ${bay} in enclosure ${enclosure} is ${on ? "on" : "off"}.`);
  };
  const options = { small: true, disabled: readOnly() || (!hardware?.bay && "The bay is unknown") };
  return [
    button("Locate", () => send({ off: false }), options),
    button("LED off", () => send({ off: true }), options),
  ];
}

/**
 * Labels a drive, or all drives of an enclosure.
 * @param {Subject} subject
 * @param {string} current
 * @param {Context} context
 */
export function label(subject, current, context) {
  const { drive, enclosure } = subject;
  const selection = drive === undefined ? { enclosures: [enclosure] } : { drives: [drive] };
  const name = drive === undefined ? `the drives of ${nameOf(subject)}` : nameOf(subject);
  const hint = "Such as TLC or QLC. An empty field removes the label.";
  const run = async () => {
    /** @type {string[]} */
    let warnings = [];
    const saved = await formDialog({
      title: `Label ${name}`,
      intro: "Drives with one label form a pool. A pool's data moves off a drive that leaves it.",
      fields: [{ name: "text", label: "Label", value: current, hint }],
      submit: "Save",
      onSubmit: async ({ text }) => {
        ({ warnings } = await post("/labels", { ...selection, label: text || null }));
      },
    });
    if (saved) await report(`Changed the label of ${name}.`, context);
    const banners = warnings.map((text) => banner("warn", prose(capitalized(text))));
    if (banners.length > 0) dialog({ title: "The label was changed" }, banners);
  };
  return button("Set label", run, { small: true, disabled: readOnly() });
}

/**
 * @param {Subject} subject
 * @param {string} action
 */
function route(subject, action) {
  return subject.drive === undefined
    ? path`/enclosures/${subject.enclosure}/${action}`
    : path`/drives/${subject.drive}/${action}`;
}

/**
 * @param {string} text
 * @param {Context} context
 */
function report(text, { refresh }) {
  toast(text);
  return refresh();
}
