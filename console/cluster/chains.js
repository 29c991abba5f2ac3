// The page with the chain map and the details of the selected enclosure or drive.

import { get } from "../lib/api.js";
import { h, patch } from "../lib/dom.js";
import { field } from "../lib/form.js";
import { plural } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { href } from "../lib/router.js";
import { badge, card, empty, loading, pageHeader } from "../lib/ui.js";
import { chainSection, neighbour } from "./chain-map.js";
import { driveDetails, enclosureDetails, summary } from "./details.js";
import { byBay, complete, driveTone } from "./model.js";

/** @import { Page } from "../lib/router.js" */
/** @import { Drive, Enclosure, Moves, Status } from "./model.js" */

/** @param {Page} page */
export function render(page) {
  new ChainsPage(page);
}

class ChainsPage {
  /** @type {Status | null} */
  status = null;
  /** @type {Map<number, Drive[]>} */
  drives = new Map();
  /** @type {Set<string>} */
  draining = new Set();
  onlyProblems = false;
  header = h("div");
  panel = h("aside", { class: "details", "aria-label": "Details" });
  map = h("div", { class: "chain-map" }, loading());

  /** @param {Page} page */
  constructor(page) {
    this.selected = page.query.get("select") ?? "";
    this.search = page.query.get("search") ?? "";
    this.tabStop = this.selected;
    this.map.addEventListener("click", (event) => this.onClick(event));
    this.map.addEventListener("keydown", (event) => this.onKey(event));
    const layout = h("div", { class: "map-layout" }, this.map, this.panel);
    layout.addEventListener("keydown", (event) => event.key === "Escape" && this.deselect());
    patch(this.header, pageHeader("Chain map"));
    page.root.append(this.header, this.toolbar(), layout);
    this.context = { signal: page.signal, refresh: poll(page, () => this.load(page.signal)) };
  }

  /** @param {AbortSignal} signal */
  async load(signal) {
    /** @type {[Status, Drive[], Moves]} */
    const [status, drives, moves] = await Promise.all([
      get("/status", signal).then(complete),
      get("/drives", signal),
      get("/moves", signal),
    ]);
    const first = !this.status;
    this.status = status;
    this.drives = Map.groupBy(drives.toSorted(byBay), (drive) => drive.enclosure);
    this.draining = new Set(moves.drains.map((drain) => `${drain.drive ?? drain.enclosure}`));
    this.draw();
    if (first && this.selected) this.itemOf(this.selected)?.focus();
  }

  toolbar() {
    /** @param {{currentTarget: HTMLInputElement}} event */
    const oninput = (event) => {
      this.search = event.currentTarget.value.trim();
      this.draw();
    };
    /** @param {{currentTarget: HTMLInputElement}} event */
    const onchange = (event) => {
      this.onlyProblems = event.currentTarget.checked;
      this.draw();
    };
    const box = { type: "search", "aria-label": "Search the map", value: this.search, oninput };
    return h(
      "div",
      { class: "toolbar" },
      h("input", { ...box, placeholder: "Enclosure, host, UUID, serial or label" }),
      field({ name: "only", label: "Only problems", type: "checkbox", attributes: { onchange } }),
    );
  }

  /** @param {Enclosure} enclosure */
  matches({ id, state, host, admin }) {
    const drives = this.drives.get(id) ?? [];
    const sound = drives.every((drive) => ["good", "neutral"].includes(driveTone(drive)));
    if (this.onlyProblems && state === "up" && sound) return false;
    const search = this.search.toLowerCase();
    const names = drives.flatMap((drive) => [drive.label, drive.hardware?.serial]);
    if (names.some((name) => name?.toLowerCase() === search)) return true;
    if (/^\d{1,4}$/.test(search)) return id === Number(search);
    const named = (host ?? admin).toLowerCase().includes(search);
    return named || drives.some((drive) => drive.id.startsWith(search));
  }

  draw() {
    const { status } = this;
    if (!status) return;
    const totals = [
      plural(status.chains.length, "chain"),
      plural(status.enclosures.length, "enclosure"),
      plural(status.drives.total, "drive"),
    ];
    const health = status.healthy ? badge("Healthy", "good") : badge("Unhealthy", "bad");
    patch(this.header, pageHeader(["Chain map ", health], totals.join(" · ")));

    const shown = new Map(status.enclosures.filter((e) => this.matches(e)).map((e) => [e.id, e]));
    const sections = status.chains.flatMap((chain) => {
      const enclosures = chain.enclosures.flatMap((id) => shown.get(id) ?? []);
      return enclosures.length > 0 ? chainSection(chain, enclosures, this) : [];
    });
    patch(this.map, sections.length > 0 ? sections : card({}, empty("No enclosure matches")));
    if (!this.itemOf(this.tabStop)) this.moveTabStop(this.map.querySelector("button"));
    patch(this.panel, this.details(status));
  }

  /** @param {Status} status */
  details(status) {
    const drive = [...this.drives.values()].flat().find(({ id }) => id === this.selected);
    const id = drive ? `${drive.enclosure}` : this.selected;
    const enclosure = status.enclosures.find((one) => `${one.id}` === id);
    if (!enclosure) return summary(status);
    const panel = { ...this.context, draining: this.draining, close: () => this.deselect() };
    if (drive) return driveDetails(drive, enclosure, panel);
    return enclosureDetails(enclosure, this.drives.get(enclosure.id) ?? [], panel);
  }

  /**
   * @param {string} id
   * @returns {HTMLElement | null}
   */
  itemOf(id) {
    return this.map.querySelector(`button[data-key="${CSS.escape(id)}"]`);
  }

  /** @param {HTMLElement | null} item */
  moveTabStop(item) {
    this.itemOf(this.tabStop)?.setAttribute("tabindex", "-1");
    item?.setAttribute("tabindex", "0");
    this.tabStop = item?.dataset.key ?? "";
  }

  /**
   * Changes the selection without redrawing the map, which may have thousands of bays.
   * @param {string} id
   */
  select(id) {
    this.itemOf(this.selected)?.removeAttribute("aria-current");
    this.itemOf(id)?.setAttribute("aria-current", "true");
    this.selected = id;
    history.replaceState(null, "", href(["chains"], { select: id }));
    if (this.status) patch(this.panel, this.details(this.status));
  }

  deselect() {
    this.itemOf(this.tabStop)?.focus();
    this.select("");
  }

  /** @param {MouseEvent} event */
  onClick(event) {
    const item = /** @type {Element} */ (event.target).closest("button");
    if (!item) return;
    this.moveTabStop(item);
    this.select(this.tabStop);
  }

  /** @param {KeyboardEvent} event */
  onKey(event) {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const next = neighbour(this.map, /** @type {HTMLElement} */ (event.target), event.key);
    if (!next) return;
    event.preventDefault();
    this.moveTabStop(next);
    next.focus();
  }
}
