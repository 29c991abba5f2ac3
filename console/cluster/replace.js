// Guides the replacement of a drive that has failed or predicts its failure.

import { get } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { count, plural } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { banner, card, copyable, empty, facts, loading, pageHeader, prose } from "../lib/ui.js";
import * as actions from "./actions.js";
import { hardwareFacts, healthWarning, identityFacts } from "./hardware.js";
import { complete, nameOf, placeOf, stateBadge } from "./model.js";
import { movement } from "./repairs.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Tone } from "../lib/ui.js" */
/** @import { Drive, Moves, Status } from "./model.js" */
/** @typedef {{tone: Tone, title: string, text: string, safe?: boolean, drain?: boolean}} Verdict */

/** `drive fail` leaves a drive `replaced`, although it is still in its bay. */
const FAILED = ["failing", "gone", "foreign", "replaced"];

/** @param {Drive} drive */
export function needsReplacement({ state, predicts_failure }) {
  return FAILED.includes(state) || Boolean(predicts_failure);
}

/** @param {Page} page */
export function render(page) {
  const id = page.query.get("drive") ?? "";
  const content = h("div", { class: "page" }, loading());
  const back = h("a", { class: "button", href: href(["chains"], { select: id }) }, "Chain map");
  page.root.classList.add("replacement");
  page.root.append(pageHeader("Replace a drive", null, back), content);

  let path = "";
  let draw = () => {};
  /** @param {{currentTarget: HTMLInputElement}} event */
  const oninput = (event) => {
    path = event.currentTarget.value.trim();
    draw();
  };
  const refresh = poll(page, async () => {
    /** @type {[Status, Drive[], Moves]} */
    const [status, drives, moves] = await Promise.all([
      get("/status", page.signal).then(complete),
      get("/drives", page.signal),
      get("/moves", page.signal),
    ]);
    draw = () => {
      const drive = drives.find((one) => one.id === id);
      if (!drive) return patch(content, card({}, empty("The cluster has no such drive")));
      const next = successor(drive, drives);
      const verdict = next ? finished(next) : judge(drive, drives, status);
      const context = { signal: page.signal, refresh };
      patch(
        content,
        check(drive, verdict, context),
        find(drive, status),
        next ? swapped(drive) : swap(drive, verdict, path, oninput),
        follow(drive, next, moves, status),
      );
    };
    draw();
  });
}

/**
 * The drive that took the logical slot of a replaced one.
 * @param {Drive} old
 * @param {Drive[]} drives
 */
function successor(old, drives) {
  if (old.state !== "replaced") return undefined;
  return drives.find(
    (one) => one.enclosure === old.enclosure && one.slot === old.slot && one.state !== "replaced",
  );
}

/**
 * Another working drive in the same bay. The bay of an absent drive may have been filled since,
 * and one device may have several namespaces.
 * @param {Drive} drive
 * @param {Drive[]} drives
 */
function occupant({ id, enclosure, hardware }, drives) {
  if (!hardware?.bay) return undefined;
  const others = drives.filter((one) => one.enclosure === enclosure && one.id !== id);
  const inUse = others.filter((one) => one.present && (one.shards > 0 || !one.draining));
  return inUse.find((one) => one.hardware?.bay === hardware.bay);
}

/**
 * @param {Drive} next
 * @returns {Verdict}
 */
function finished(next) {
  const text = `Its place is taken by ${nameOf({ drive: next.id })}. Do not pull that drive.`;
  return { tone: "info", title: "The drive has been replaced.", text };
}

/**
 * Whether the drive can be pulled now.
 * @param {Drive} drive
 * @param {Drive[]} drives
 * @param {Status} status
 * @returns {Verdict}
 */
function judge(drive, drives, { volumes }) {
  const { state, present, shards, draining } = drive;
  const title = "Do not pull the drive yet.";
  if (volumes.unreadable > 0) {
    const text =
      `${plural(volumes.unreadable, "volume is", "volumes are")} unreadable. Bring absent drives ` +
      "and enclosures back first: a replacement stops waiting for the data on this drive.";
    return { tone: "bad", title, text };
  }
  const other = occupant(drive, drives);
  if (other) {
    const text = `Its bay holds ${nameOf({ drive: other.id })}, which is in service.`;
    return { tone: "bad", title, text };
  }
  if (!present && !FAILED.includes(state)) {
    const text = `It is ${state}, and may be intact. Check the node of its enclosure first.`;
    return { tone: "warn", title, text };
  }
  if (present && shards > 0) {
    const step = draining ? "Wait for the drain to end" : "Drain it first";
    const text = `It still serves ${plural(shards, "shard")}. ${step}, to keep full redundancy.`;
    return { tone: "warn", title, text, drain: !draining };
  }
  if (present && !draining) {
    const text = "It is empty, but can receive new shards. Drain it first.";
    return { tone: "warn", title, text, drain: true };
  }
  const pull = { title: "The drive can be pulled.", safe: true };
  if (volumes.at_risk > 0) {
    const text =
      `But ${plural(volumes.at_risk, "volume has", "volumes have")} no redundancy left, so ` +
      "pulling the wrong drive can cause an outage. If you can, wait for the rebuild.";
    return { ...pull, tone: "warn", text };
  }
  const left = `Other drives can rebuild its ${plural(shards, "shard")}.`;
  const text = `No volume is unreadable. ${shards > 0 ? left : "It holds no shards."}`;
  return { ...pull, tone: "good", text };
}

/**
 * @param {Drive} drive
 * @param {Verdict} verdict
 * @param {actions.Context} context
 */
function check(drive, { tone, title, text, drain }, context) {
  return card(
    { title: "1. Check that it is safe" },
    banner(tone, h("strong", null, title), ` ${text}`),
    healthWarning(drive),
    drain && h("div", { class: "actions" }, actions.drain([{ drive: drive.id }], context)),
  );
}

/**
 * @param {Drive} drive
 * @param {Status} status
 */
function find(drive, status) {
  const { hardware } = drive;
  const enclosure = status.enclosures.find((one) => one.id === drive.enclosure);
  const clue = hardware?.serial ? "the serial number on its label" : "its folder on the host";
  const caution = `The bay is unknown. Identify the drive by ${clue}, not by its place on the map.`;
  return card(
    { title: "2. Find the drive", actions: actions.locate(drive) },
    !hardware?.bay && banner("warn", caution),
    h(
      "div",
      { class: "columns" },
      facts([
        ["Enclosure", drive.enclosure],
        ...identityFacts(drive, enclosure),
        !!drive.folder && ["Folder", h("code", null, drive.folder)],
      ]),
      hardware && hardwareFacts(hardware),
    ),
  );
}

/**
 * @param {Drive} drive
 * @param {Verdict} verdict
 * @param {string} path
 * @param {(event: {currentTarget: HTMLInputElement}) => void} oninput
 */
function swap(drive, { safe }, path, oninput) {
  const title = "3. Swap the drive";
  if (!safe) {
    const text = "The command appears here while the drive can be pulled.";
    return card({ title }, h("p", { class: "muted" }, text));
  }
  const steps =
    "Pull the drive and insert the new one. Find its device with `lsblk -o NAME,SERIAL,SIZE`, " +
    "because it may not get the name of the old one.";
  const input = field({
    name: "path",
    label: "Device or mount point of the new drive",
    value: path,
    placeholder: "/dev/nvme8n1",
    hint: "An absolute path: a blank device, which the command formats, or an empty mount point.",
    attributes: { oninput },
  });
  const words = ["enfilade", "drive", "replace", drive.id, path];
  if (path.startsWith("/dev/")) words.push("--format");
  return card(
    { title },
    h("p", null, prose(steps)),
    input,
    path.startsWith("/") && [
      h("p", null, `Run this command as root on ${drive.host ?? "the host of the drive"}:`),
      copyable(words.map(quoted).join(" "), "command"),
    ],
  );
}

/** @param {Drive} drive */
function swapped({ hardware }) {
  const text = hardware?.bay ? "Done. If the LED is still on, switch it off." : "Done.";
  return card({ title: "3. Swap the drive" }, h("p", null, text));
}

/**
 * Quotes a word for a POSIX shell, if it needs that.
 * @param {string} word
 */
function quoted(word) {
  return /^[\w./:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/**
 * @param {Drive} drive
 * @param {Drive | undefined} next
 * @param {Moves} moves
 * @param {Status} status
 */
function follow(drive, next, moves, status) {
  const link = next && h("a", { href: href(["chains"], { select: next.id }) }, placeOf(next));
  return card(
    { title: "4. Follow the progress" },
    facts([
      ["Old drive", stateBadge(drive.state)],
      ["Shards left", count(drive.shards)],
      ["New drive", next ? [stateBadge(next.state), " ", link] : "None yet"],
    ]),
    movement(moves, status),
  );
}
