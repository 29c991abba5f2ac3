// Values that outlast a reload. If the browser blocks storage, nothing is kept.

/** @param {string} name */
export function recall(name) {
  try {
    return localStorage.getItem(`enfilade-${name}`);
  } catch {
    return null;
  }
}

/**
 * @param {string} name
 * @param {string | undefined} value An empty value removes the entry.
 */
export function remember(name, value) {
  try {
    if (value) localStorage.setItem(`enfilade-${name}`, value);
    else localStorage.removeItem(`enfilade-${name}`);
  } catch {
    // The value lasts until the next reload.
  }
}
