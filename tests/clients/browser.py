"""Drives the web console in headless Chromium.

CONSOLE_FROM_CHECKOUT=1 serves console/ from the checkout, so that an edit needs no rebuild.
CONSOLE_SCREENSHOTS=FOLDER saves the tests' screenshots there.
"""

import os
import re
import shutil
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlencode, urlsplit

from playwright.sync_api import expect, sync_playwright

import cluster

SOURCES = Path(__file__).resolve().parents[2] / "console"
TIMEOUT_MS = 60_000
FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
]
REPORT_VIOLATIONS = """
document.addEventListener("securitypolicyviolation", (event) =>
  reportViolation(`${event.violatedDirective} blocked ${event.blockedURI} in ${event.sourceFile}`));
"""


@contextmanager
def launch(host="127.0.0.1"):
    """Yields a browser that can reach only `host`."""
    # Without a system Chromium, Playwright uses its own, which scripts/test-clients.sh installs.
    program = shutil.which("chromium")
    expect.set_options(timeout=TIMEOUT_MS)
    with sync_playwright() as playwright:
        flags = [*FLAGS, f"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE {host}"]
        chromium = playwright.chromium.launch(executable_path=program, args=flags)
        yield chromium
        chromium.close()


@contextmanager
def visit(chromium, server, **options):
    """Yields a console in a new browser profile. `options` are those of Playwright's context.

    An uncaught exception, a violation of the content security policy or a native dialog such as
    `alert` fails the test.
    """
    defaults = {"viewport": {"width": 1360, "height": 860}, "locale": "en-US"}
    with chromium.new_context(**defaults | options) as context:
        console = Console(context, server)
        try:
            yield console
        finally:
            context.unroute_all(behavior="ignoreErrors")
        assert not console.problems, console.problems


class Console:
    def __init__(self, context, server):
        self.context = context
        self.server = server
        self.url = server.url("admin") + "/console/"
        self.problems = []
        context.set_default_timeout(TIMEOUT_MS)
        context.expose_function("reportViolation", lambda text: self.problems.append(text))
        context.add_init_script(REPORT_VIOLATIONS)
        context.on("weberror", lambda event: self.problems.append(event.error.stack))
        context.on("dialog", self._refuse_dialog)
        if os.environ.get("CONSOLE_FROM_CHECKOUT"):
            context.route(re.compile(r"/console/([\w/-]+\.\w+)?$"), self._serve_from_checkout)
        self.page = context.new_page()

    def login(self, access_key=cluster.ROOT[0], secret_key=cluster.ROOT[1]):
        self.page.goto(self.url)
        self.page.get_by_label("Access key").fill(access_key)
        self.page.get_by_label("Secret key").fill(secret_key)
        self.page.keyboard.press("Enter")
        expect(self.page.get_by_role("button", name="Sign out")).to_be_visible()
        return self.page

    def open(self, route, **query):
        """Goes to a route such as `#/objects`, and returns the page."""
        self.page.goto(self.url + route + (f"?{urlencode(query)}" if query else ""))
        return self.page

    def mock(self, pattern, response, status=200):
        """Answers the URLs that match a glob or a regular expression with JSON.

        `response` is the value, or a function from Playwright's request to the value.
        """

        def answer(route):
            value = response(route.request) if callable(response) else response
            route.fulfill(status=status, json=value)

        self.context.route(pattern, answer)

    def button(self, name):
        return self.page.get_by_role("button", name=name, exact=True)

    def link(self, name):
        return self.page.get_by_role("link", name=name, exact=True)

    def rows(self, table):
        return self.page.get_by_role("table", name=table, exact=True).locator("tbody tr")

    def submit(self, button, fields=None):
        """Fills in the topmost dialog by the labels of its fields, and presses a button."""
        dialog = self.page.get_by_role("dialog").filter(has=self.button(button)).last
        for label, value in (fields or {}).items():
            control = dialog.get_by_label(label, exact=True)
            if isinstance(value, bool):
                control.set_checked(value)
            elif control.evaluate("control => control.localName") == "select":
                control.select_option(value)
            else:
                control.fill(value)
        dialog.get_by_role("button", name=button, exact=True).click()

    def screenshot(self, name):
        if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
            self.page.screenshot(path=Path(folder) / f"{name}.png", animations="disabled")

    def _refuse_dialog(self, dialog):
        self.problems.append(f"{dialog.type} dialog: {dialog.message}")
        dialog.dismiss()

    def _serve_from_checkout(self, route):
        name = urlsplit(route.request.url).path.removeprefix("/console/") or "index.html"
        if name == "index.html":
            # The server's headers carry the content security policy.
            policy = route.fetch().headers.get("content-security-policy", "")
            route.fulfill(path=SOURCES / name, headers={"content-security-policy": policy})
        elif (SOURCES / name).is_file():
            route.fulfill(path=SOURCES / name)
        else:
            route.fallback()
