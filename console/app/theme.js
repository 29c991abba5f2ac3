// The colour theme. It follows the system until the user chooses the other one.

import { recall, remember } from "../lib/storage.js";

const { dataset } = document.documentElement;

/** Applies the stored choice. */
export function applyTheme() {
  dataset.theme = recall("theme") ?? "";
}

/** Switches between light and dark. */
export function toggleTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (dataset.theme || system) === "dark" ? "light" : "dark";
  dataset.theme = next === system ? "" : next;
  remember("theme", dataset.theme);
}
