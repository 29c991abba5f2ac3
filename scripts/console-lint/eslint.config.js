// The rules for console/. scripts/lint.sh copies this file next to the installed linters.

import js from "@eslint/js";
import globals from "globals";

const message = "Build the DOM with the helpers of lib/dom.js, which keep data as text.";
const markup = ["innerHTML", "outerHTML", "insertAdjacentHTML", "setHTMLUnsafe", "srcdoc"];

export default [
  js.configs.recommended,
  {
    languageOptions: { globals: globals.browser },
    rules: {
      eqeqeq: "error",
      "max-len": ["error", 100],
      "max-lines": ["error", 700],
      "no-alert": "error",
      "no-console": "error",
      "no-eval": "error",
      "no-implied-eval": "error",
      "no-new-func": "error",
      "no-restricted-properties": [
        "error",
        ...markup.map((property) => ({ property, message })),
        { object: "document", property: "write", message },
        { object: "document", property: "createElement", message },
      ],
      "no-var": "error",
      "prefer-const": "error",
    },
  },
  { files: ["console/lib/dom.js"], rules: { "no-restricted-properties": "off" } },
];
