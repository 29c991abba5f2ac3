// The colour theme. It follows the system until the user chooses the other one.

const KEY = "enfilade-theme";
const systemDark = matchMedia("(prefers-color-scheme: dark)");

/** Applies the stored choice. */
export function applyTheme() {
  try {
    document.documentElement.dataset.theme = localStorage.getItem(KEY) ?? "";
  } catch {
    // The browser blocks storage, so the system's theme applies.
  }
}

/** Switches between light and dark. */
export function toggleTheme() {
  const system = systemDark.matches ? "dark" : "light";
  const next = (document.documentElement.dataset.theme || system) === "dark" ? "light" : "dark";
  const choice = next === system ? "" : next;
  document.documentElement.dataset.theme = choice;
  try {
    localStorage.setItem(KEY, choice);
  } catch {
    // The browser blocks storage, so the choice lasts until the next reload.
  }
}
