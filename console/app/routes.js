// The pages of the console, and the navigation that leads to them.

/** @import { IconName } from "../lib/icons.js" */
/** @import { Route } from "../lib/router.js" */

/** @type {Route[]} */
export const ROUTES = [
  { path: "/overview", title: "Overview", load: () => import("../cluster/overview.js") },
  { path: "/chains", title: "Chain map", load: () => import("../cluster/chains.js") },
  { path: "/growth", title: "Growth and drain", load: () => import("../cluster/growth.js") },
  { path: "/jobs", title: "Jobs and repairs", load: () => import("../cluster/jobs.js") },
  { path: "/buckets", title: "Buckets", load: () => import("../pages/buckets.js") },
  { path: "/objects", title: "Objects", load: () => import("../pages/objects.js") },
  { path: "/object", title: "Object", load: () => import("../pages/object.js") },
  { path: "/tiers", title: "Tiers and rules", load: () => import("../pages/tiers.js") },
  { path: "/users", title: "Users and keys", load: () => import("../pages/users.js") },
  { path: "/policies", title: "Policies", load: () => import("../pages/policies.js") },
];

/**
 * @typedef {object} Link
 * @property {string} label
 * @property {IconName} icon
 * @property {string[]} sections The first path segments that it covers; it leads to the first.
 * @property {boolean} admin Whether the page needs `admin:Read`.
 */

/** @type {Record<string, Link[]>} */
export const NAVIGATION = {
  Cluster: [
    { label: "Overview", icon: "chart", sections: ["overview"], admin: true },
    { label: "Chain map", icon: "chain", sections: ["chains"], admin: true },
    { label: "Growth and drain", icon: "grow", sections: ["growth"], admin: true },
    { label: "Jobs and repairs", icon: "jobs", sections: ["jobs"], admin: true },
  ],
  Data: [
    { label: "Buckets", icon: "bucket", sections: ["buckets", "objects", "object"], admin: false },
    { label: "Tiers and rules", icon: "tiers", sections: ["tiers"], admin: true },
  ],
  Access: [
    { label: "Users and keys", icon: "user", sections: ["users"], admin: true },
    { label: "Policies", icon: "policy", sections: ["policies"], admin: true },
  ],
};
