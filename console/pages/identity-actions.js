// Changes to users, groups, keys and the attachment of policies.

import { get, path, post, readOnly, session } from "../lib/api.js";
import { confirmDialog, dialog, formDialog } from "../lib/dialog.js";
import { h } from "../lib/dom.js";
import { plural } from "../lib/format.js";
import { toast, toastError } from "../lib/toast.js";
import { banner, button, copyable } from "../lib/ui.js";
import { rowButton, unencryptedWarning } from "./common.js";

/** @import { Work } from "../lib/dialog.js" */
/** @import { Field } from "../lib/form.js" */

/** @typedef {() => Promise<void>} Refresh */
/**
 * @typedef {object} Key
 * @property {string} access_key
 * @property {string} user
 * @property {boolean} enabled
 * @property {string} created
 * @property {string | null} [expires]
 * @property {boolean} [expired]
 * @property {string | null} [policy]
 */
/** @typedef {{name: string, members: string[], policies: string[]}} Group */

/**
 * @typedef {object} User
 * @property {string} name
 * @property {string} account
 * @property {boolean} owns_account
 * @property {boolean} enabled
 * @property {string} created
 * @property {string[]} groups
 * @property {string[]} policies
 * @property {Key[]} keys
 */

/** @typedef {"user" | "key" | "group" | "policy"} Kind */

const ROUTES = { user: "users", key: "keys", group: "user-groups", policy: "policies" };
const REMOVAL = {
  user: "The user's keys stop working. Buckets and objects are not affected.",
  key: "Applications and share links that use this key stop working. This cannot be undone.",
  group: "The members lose the policies of this group.",
  policy: "The text of the policy is deleted. This cannot be undone.",
};

/**
 * @param {string} route
 * @returns {Promise<string[]>}
 */
async function names(route) {
  return (await get(route)).map((/** @type {{name: string}} */ { name }) => name);
}

/**
 * Shows a new secret key. It is kept nowhere but in this dialog.
 * @param {{user: string, access_key: string, secret_key: string}} key
 */
function showSecret({ user, access_key, secret_key }) {
  // This throws if the user has signed out meanwhile: the login page must not show a secret.
  session();
  const done = button("Done", () => opened.close(), { kind: "primary" });
  const opened = dialog(
    { title: `New key for ${user}` },
    banner("warn", "Copy the secret key now. It is not shown again."),
    h("div", { class: "field" }, "Access key", copyable(access_key, "access key")),
    h("div", { class: "field" }, "Secret key", copyable(secret_key, "secret key")),
    h("div", { class: "actions end" }, done),
  );
}

/** @param {Refresh} refresh */
export async function addUser(refresh) {
  /** @type {Field["options"]} */
  const options = [["", "None"], ...(await names("/policies"))];
  return formDialog({
    title: "Add a user",
    intro: unencryptedWarning(),
    fields: [
      { name: "name", label: "Name", required: true },
      { name: "policy", label: "Policy", type: "select", options },
      {
        name: "account",
        label: "Create a separate account",
        type: "checkbox",
        hint: "The user owns the account, and has full access to its buckets.",
      },
    ],
    submit: "Add",
    onSubmit: async ({ name, policy, account }, { signal, report }) => {
      const key = await post("/users", { name, new_account: Boolean(account) });
      report(`Added the user ${name} without a policy`);
      try {
        showSecret(key);
        if (!policy) return;
        signal.throwIfAborted();
        // The user exists now, so a failure must not invite a second submission.
        await post(path`/policies/${policy}/attach`, { user: name }).then(
          () => report(`Added the user ${name} with the policy ${policy}`),
          toastError,
        );
      } finally {
        refresh();
      }
    },
  });
}

/**
 * @param {string} user
 * @param {Refresh} refresh
 */
export function addKey(user, refresh) {
  return confirmDialog({
    title: `Add a key for ${user}?`,
    body: ["The new key has all the permissions of this user.", unencryptedWarning()],
    submit: "Add key",
    action: async ({ report }) => {
      const key = await post("/keys", { user });
      report(`Added a key for ${user}`);
      showSecret(key);
      refresh();
    },
  });
}

/** @param {Refresh} refresh */
export function addGroup(refresh) {
  return formDialog({
    title: "Add a group",
    fields: [{ name: "name", label: "Name", required: true }],
    submit: "Add",
    onSubmit: ({ name }) => post("/user-groups", { name }).then(refresh),
  });
}

/**
 * A warning if the user is about to lock out the key of this session.
 * @param {Key[]} keys
 */
function lockoutWarning(keys) {
  const isOwn = keys.some(({ access_key }) => access_key === session().access_key);
  return isOwn && banner("warn", "You are signed in with this identity, and will be signed out.");
}

/**
 * A button that enables or disables a user or a key.
 * @param {User | Key} subject
 * @param {Refresh} refresh
 */
export function switchButton(subject, refresh) {
  const [kind, name, keys] =
    "keys" in subject
      ? /** @type {const} */ (["user", subject.name, subject.keys])
      : /** @type {const} */ (["key", subject.access_key, [subject]]);
  /** @param {string} verb */
  const change = (verb) => post(path`/${ROUTES[kind]}/${name}/${verb}`).then(refresh);
  const label = `${kind} ${name}`;
  if (!subject.enabled) return rowButton("Enable", label, readOnly(), () => change("enable"));
  const effect = `Requests by this ${kind} are refused until you enable it again.`;
  return rowButton("Disable", label, readOnly(), () =>
    confirmDialog({
      title: `Disable the ${label}?`,
      body: [effect, lockoutWarning([...keys])],
      submit: "Disable",
      danger: true,
      action: () => change("disable"),
    }),
  );
}

/**
 * @param {Kind} kind
 * @param {string} name
 * @param {Refresh} refresh
 * @param {Key[]} [keys] The keys that stop working.
 */
export function removeButton(kind, name, refresh, keys = []) {
  return rowButton("Remove", `${kind} ${name}`, readOnly(), () =>
    confirmDialog({
      title: `Remove the ${kind} ${name}?`,
      body: [REMOVAL[kind], lockoutWarning(keys)],
      submit: "Remove",
      danger: true,
      action: async () => {
        await post(path`/${ROUTES[kind]}/${name}/remove`);
        toast(`Removed the ${kind} ${name}.`);
        await refresh();
      },
    }),
  );
}

/**
 * Offers a checkbox for each choice, and reports the differences from `current`.
 * @param {string} title
 * @param {string[]} choices
 * @param {string[]} current
 * @param {(add: string[], remove: string[], work: Work) => Promise<unknown>} save
 */
function choose(title, choices, current, save) {
  const before = new Set(current);
  return formDialog({
    title,
    intro: choices.length === 0 && "There is nothing to choose from yet.",
    fields: choices.map((label, index) => ({
      name: `choice${index}`,
      label,
      type: "checkbox",
      value: before.has(label),
    })),
    submit: "Save",
    onSubmit: (values, work) => {
      const after = new Set(choices.filter((_, index) => values[`choice${index}`]));
      const added = [...after].filter((name) => !before.has(name));
      return save(added, choices.filter((name) => before.has(name) && !after.has(name)), work);
    },
  });
}

/**
 * A button that attaches and detaches the policies of a user or a group.
 * @param {"user" | "group"} kind
 * @param {User | Group} holder
 * @param {Refresh} refresh
 */
export function policiesButton(kind, { name, policies }, refresh) {
  /** @type {(add: string[], remove: string[], work: Work) => Promise<void>} */
  const save = async (add, remove, { signal, report }) => {
    const changes = [...add, ...remove];
    /** @type {string[]} */
    const made = [];
    try {
      for (const policy of changes) {
        signal.throwIfAborted();
        const verb = add.includes(policy) ? "attach" : "detach";
        await post(path`/policies/${policy}/${verb}`, { [kind]: name });
        made.push(`${verb}ed ${policy}`);
        report(`Made ${made.length} of ${plural(changes.length, "change")} (${made.join(", ")})`);
      }
    } finally {
      await refresh();
    }
  };
  return rowButton("Policies", `of ${kind} ${name}`, readOnly(), async () =>
    choose(`Policies of ${name}`, await names("/policies"), policies, save),
  );
}

/**
 * @param {Group} group
 * @param {Refresh} refresh
 */
export function membersButton({ name, members }, refresh) {
  return rowButton("Members", `of group ${name}`, readOnly(), async () =>
    choose(`Members of ${name}`, await names("/users"), members, (add, remove) =>
      post(path`/user-groups/${name}/members`, { add, remove }).then(refresh),
    ),
  );
}
