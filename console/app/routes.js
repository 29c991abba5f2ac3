// The pages of the console, and the navigation that leads to them.

import * as chains from "../cluster/chains.js";
import * as events from "../cluster/events.js";
import * as growth from "../cluster/growth.js";
import * as jobs from "../cluster/jobs.js";
import * as overview from "../cluster/overview.js";
import * as replace from "../cluster/replace.js";
import * as activity from "../pages/activity.js";
import * as bucket from "../pages/bucket.js";
import * as buckets from "../pages/buckets.js";
import * as classes from "../pages/classes.js";
import * as limits from "../pages/limits.js";
import * as nas from "../pages/nas.js";
import * as object from "../pages/object.js";
import * as objects from "../pages/objects.js";
import * as policies from "../pages/policies.js";
import * as search from "../pages/search.js";
import * as tiers from "../pages/tiers.js";
import * as users from "../pages/users.js";

/** @import { IconName } from "../lib/icons.js" */
/** @import { Route } from "../lib/router.js" */

/** @type {Route[]} */
export const ROUTES = [
  { path: "/overview", title: "Overview", render: overview.render },
  { path: "/chains", title: "Chain map", render: chains.render },
  { path: "/replace", title: "Replace a drive", render: replace.render },
  { path: "/growth", title: "Growth and drain", render: growth.render },
  { path: "/jobs", title: "Jobs and repairs", render: jobs.render },
  { path: "/events", title: "Events", render: events.render },
  { path: "/buckets", title: "Buckets", render: buckets.render },
  { path: "/bucket", title: "Bucket settings", render: bucket.render },
  { path: "/objects", title: "Objects", render: objects.render },
  { path: "/object", title: "Object", render: object.render },
  { path: "/search", title: "Search", render: search.render },
  { path: "/classes", title: "Storage classes", render: classes.render },
  { path: "/tiers", title: "Tiers and rules", render: tiers.render },
  { path: "/nas", title: "NAS volumes", render: nas.render },
  { path: "/users", title: "Users and keys", render: users.render },
  { path: "/policies", title: "Policies", render: policies.render },
  { path: "/limits", title: "Quotas and QoS", render: limits.render },
  { path: "/activity", title: "Activity", render: activity.render },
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
    { label: "Chain map", icon: "chain", sections: ["chains", "replace"], admin: true },
    { label: "Growth and drain", icon: "grow", sections: ["growth"], admin: true },
    { label: "Jobs and repairs", icon: "jobs", sections: ["jobs"], admin: true },
    { label: "Events", icon: "list", sections: ["events"], admin: true },
  ],
  Data: [
    {
      label: "Buckets",
      icon: "bucket",
      sections: ["buckets", "bucket", "objects", "object"],
      admin: false,
    },
    { label: "Search", icon: "search", sections: ["search"], admin: false },
    { label: "Storage classes", icon: "grid", sections: ["classes"], admin: true },
    { label: "Tiers and rules", icon: "tiers", sections: ["tiers"], admin: true },
    { label: "NAS volumes", icon: "folder", sections: ["nas"], admin: true },
  ],
  Access: [
    { label: "Users and keys", icon: "user", sections: ["users"], admin: true },
    { label: "Policies", icon: "policy", sections: ["policies"], admin: true },
    { label: "Quotas and QoS", icon: "gauge", sections: ["limits"], admin: true },
    { label: "Activity", icon: "pulse", sections: ["activity"], admin: true },
  ],
};
