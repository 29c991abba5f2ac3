"""One `enfilade up` cluster for most client tests. Run them with `make test-clients`."""

import os
import uuid

import browser
import pytest

import cluster

SETTINGS = ("AWS_", "BOTO_", "ENFILADE_", "MC_", "RCLONE_", "RESTIC_", "S3CMD_", "VAULT_", "XDG_")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--no-skips", action="store_true", help="fail the run if a test is skipped")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "quick: runs in the gate (scripts/test-clients.sh --quick)")


def pytest_sessionfinish(session: pytest.Session) -> None:
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if session.config.getoption("--no-skips") and {"skipped", "xfailed"} & reporter.stats.keys():
        reporter.write_line("\nFAILED: a test was skipped, and this run needs all of them")
        session.exitstatus = pytest.ExitCode.TESTS_FAILED


@pytest.fixture(scope="session", autouse=True)
def clean_environment(tmp_path_factory):
    """Hides the caller's cloud settings and proxies, so that clients run with their defaults."""
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(SETTINGS) or name.upper().endswith("_PROXY"):
                patch.delenv(name)
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        yield


@pytest.fixture(scope="session")
def server(clean_environment, tmp_path_factory):
    with cluster.start(tmp_path_factory.mktemp("cluster")) as server:
        yield server


@pytest.fixture
def s3(server):
    return server.client("s3")


@pytest.fixture
def bucket(s3):
    name = f"test-{uuid.uuid4().hex}"
    s3.create_bucket(Bucket=name)
    return name


@pytest.fixture
def run():
    return cluster.run


@pytest.fixture(scope="module")
def chromium(clean_environment):
    with browser.launch() as chromium:
        yield chromium


@pytest.fixture
def console(chromium, server):
    with browser.visit(chromium, server) as console:
        yield console
