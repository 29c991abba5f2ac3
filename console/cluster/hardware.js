// What a drive reports about itself: its identity and its NVMe health.

import { h } from "../lib/dom.js";
import { NONE, capitalized, count } from "../lib/format.js";
import { banner, facts } from "../lib/ui.js";
import { literal } from "../pages/common.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Drive, Enclosure, Hardware, Health } from "./model.js" */

const TRANSPORTS = new Map([
  ["pcie", "PCIe"],
  ["tcp", "NVMe/TCP"],
  ["rdma", "NVMe/RDMA"],
  ["fc", "NVMe/FC"],
]);

/**
 * The entries for `facts` by which a technician finds the drive.
 * @param {Drive} drive
 * @param {Enclosure | undefined} enclosure
 * @returns {[string, Child][]}
 */
export function identityFacts({ host, hardware }, enclosure) {
  return [
    ["Host", enclosure?.host ?? host ?? NONE],
    ["Bay", reported(hardware?.bay)],
    ["Serial", reported(hardware?.serial)],
  ];
}

/** @param {Hardware} hardware */
export function hardwareFacts({ model, firmware, transport, targets, device }) {
  return facts([
    ["Model", reported(model)],
    ["Firmware", reported(firmware)],
    ["Transport", reported(TRANSPORTS.get(transport ?? "") ?? transport)],
    targets.length > 0 && ["Targets", reported(targets.join(", "))],
    ["Device", reported(device)],
  ]);
}

/** @param {Health | null | undefined} health */
export function healthFacts(health) {
  if (!health) return h("small", null, "Not reported. It needs NVMe and enfilade-drives.service.");
  return facts([
    ["Wear", `${health.wear_percent}%`],
    ["Spare", `${health.spare_percent}%`],
    ["Temperature", `${health.temperature_celsius} °C`],
    ["Media errors", count(health.media_errors)],
  ]);
}

/** @param {Drive} drive */
export function healthWarning({ predicts_failure, warnings = [] }) {
  const title = predicts_failure && h("strong", null, "The drive predicts its failure. ");
  return warnings.length > 0 && banner("warn", title, `${capitalized(warnings.join("; "))}.`);
}

/** @param {string | null | undefined} text */
function reported(text) {
  return text ? literal(text) : h("span", { class: "muted" }, "unknown");
}
