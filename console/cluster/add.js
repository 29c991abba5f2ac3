// Adds an enclosure: its description, the plan, and then the command that joins it.

import { ApiError, post } from "../lib/api.js";
import { dialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { parseBytes, plural, time } from "../lib/format.js";
import { toast } from "../lib/toast.js";
import { banner, copyable } from "../lib/ui.js";
import { confirmPlan } from "./plan.js";

/** @import { Work } from "../lib/dialog.js" */
/** @import { Field } from "../lib/form.js" */
/** @import { Context } from "./actions.js" */
/** @import { Status } from "./model.js" */
/** @typedef {{drives: number, capacity: number | null, chain: number}} Addition */

/**
 * @param {Status} status
 * @param {Context} context
 */
export async function addEnclosure(status, { signal, refresh }) {
  let conclude = () => {};
  /** @type {(values: Record<string, string>, work: Work) => Promise<boolean>} */
  const onSubmit = async (values, work) => {
    const request = parse(values);
    const after = status.chains.find(({ id }) => id === request.chain)?.enclosures.at(-1);
    const change = {
      request,
      title: `Add an enclosure with ${plural(request.drives, "drive")} to chain ${request.chain}`,
      effect:
        "The enclosure receives its share of the data in the background. " +
        "A full cluster takes writes again once data has moved.",
      submit: "Add enclosure",
      /** @param {Work} confirmed */
      apply: async (confirmed) => (conclude = await apply(request, after, confirmed.signal)),
    };
    // Cancelling the plan returns to the form.
    return confirmPlan({ kind: "add", ...change }, work.signal);
  };
  const form = { title: "Add an enclosure", fields: fields(status), submit: "Show plan" };
  if (!(await formDialog({ ...form, onSubmit })) || signal.aborted) return;
  conclude();
  await refresh();
}

/**
 * @param {Status} status
 * @returns {Field[]}
 */
function fields({ chains, enclosures }) {
  const next = Math.max(0, ...chains.map(({ id }) => id)) + 1;
  const shortest = chains.toSorted((a, b) => a.enclosures.length - b.enclosures.length)[0];
  /** @type {[string, string][]} */
  const options = chains.map(({ id, enclosures }) => [
    `${id}`,
    `Chain ${id} (${plural(enclosures.length, "enclosure")})`,
  ]);
  options.push([`${next}`, `New chain ${next}`]);
  return [
    {
      name: "drives",
      label: "Drives",
      type: "number",
      value: enclosures.at(-1)?.drives || 24,
      required: true,
      attributes: { min: 1, max: 1000 },
    },
    {
      name: "capacity",
      label: "Capacity of each drive",
      placeholder: "Same as the largest drive",
      hint: "For example 7.68TB. Only the plan uses this value.",
    },
    { name: "chain", label: "Chain", type: "select", options, value: shortest?.id },
  ];
}

/**
 * @param {Record<string, string>} values
 * @returns {Addition}
 */
function parse({ drives, capacity = "", chain }) {
  const size = parseBytes(capacity);
  if (capacity.trim() && !(size && Number.isSafeInteger(size))) {
    throw new Error(`"${capacity}" is not a capacity: enter a size such as 7.68TB or 512GiB`);
  }
  return { drives: Number(drives), capacity: size, chain: Number(chain) };
}

/**
 * Obtains a join token. A cluster of `enfilade up` issues none, and creates the enclosure itself.
 * @param {Addition} addition
 * @param {number | undefined} after The tail of the chain.
 * @param {AbortSignal} signal
 * @returns {Promise<() => void>} Shows the outcome.
 */
async function apply({ drives, chain }, after, signal) {
  try {
    const invitation = await post("/token/join");
    return () => showCommand(invitation, chain, after);
  } catch (refusal) {
    if (!(refusal instanceof ApiError && refusal.status === 409)) throw refusal;
    signal.throwIfAborted();
    const added = await post("/enclosures", { drives, chain }).catch((error) => {
      throw error instanceof ApiError && error.status === 501 ? refusal : error;
    });
    return () => toast(`Added enclosure ${added.id}.`);
  }
}

/**
 * @param {{token: string, expires_ms: number}} invitation
 * @param {number} chain
 * @param {number | undefined} after
 */
function showCommand({ token, expires_ms }, chain, after) {
  const place = `--chain ${chain}${after === undefined ? "" : ` --after ${after}`}`;
  dialog(
    { title: "Join the enclosure", wide: true },
    h("p", null, "Run this command as root on the new enclosure, with the pattern of its drives:"),
    copyable(`enfilade join ${token} --drives '/mnt/nvme*' ${place}`, "command"),
    banner("warn", `Keep the token secret: it admits hosts until ${time(expires_ms)}.`),
    h("p", { class: "muted" }, "The enclosure appears on the chain map once it has joined."),
  );
}
