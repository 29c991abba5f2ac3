"""docs/examples/label-images with a real model, from its installation to a search in a real browser.

The module installs the example and its photographs from PyPI, and downloads the model from the
Hugging Face Hub. LABELS_MODEL names another model, or a folder that has one.
"""

import json
import os
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest
from playwright.sync_api import expect
from test_console_search import search
from test_extraction_jobs import SMALL, found

import cluster

HERE = Path(__file__).resolve().parent
INSTALL = HERE.parents[1] / "docs/examples/label-images/install.py"
MODEL = os.environ.get("LABELS_MODEL", "timm/resnet18.a1_in1k")
# Downloads need the proxies and settings that the fixture `clean_environment` hides.
CALLER = dict(os.environ)
PHOTOGRAPHS = {
    "IMG_0001": "coffee.png",
    "IMG_0002": "chelsea.png",
    "IMG_0003": "motorcycle_left.png",
    "IMG_0004": "gravel.png",
}
# Runs a command as MemoryDenyWriteExecute does, by PR_SET_MDWE. Linux before 6.3 ignores that.
DENY_WRITE_EXECUTE = """
import ctypes, os, sys
ctypes.CDLL(None).prctl(65, 1, 0, 0, 0)
os.execve(sys.argv[1], sys.argv[1:], {})
"""


@pytest.fixture(scope="module")
def section(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("labeller")
    yield cluster.run(sys.executable, INSTALL, folder, "--model", MODEL, env=CALLER)
    cluster.remove(folder)


@pytest.fixture(scope="module")
def command(section):
    return tomllib.loads(section)["extractors"][0]["command"]


@pytest.fixture(scope="module")
def photographs(command, tmp_path_factory):
    folder = tmp_path_factory.mktemp("photographs")
    pip = (command[0], "-m", "pip", "install", "--no-deps", "--no-compile", "--target", folder)
    cluster.run(*pip, "scikit-image==0.26.0", env=CALLER)
    yield folder / "skimage/data"
    cluster.remove(folder)


@pytest.fixture(scope="module")
def server(section, tmp_path_factory):
    folder = tmp_path_factory.mktemp("image-labels")
    (folder / "data").mkdir()
    (folder / "data/config.toml").write_text(section)
    with cluster.start(folder, *SMALL) as server:
        yield server
    cluster.remove(folder)


def test_a_photograph_with_a_meaningless_name_is_found_by_its_subject(console, s3, photographs):
    s3.create_bucket(Bucket="media")
    console.server.admin("bucket", "set", "media", "--extract", "on", "--wait")
    for key, name in PHOTOGRAPHS.items():
        s3.put_object(Bucket="media", Key=key, Body=(photographs / name).read_bytes())
    labelled = "external.labels.model LIKE 'resnet%'"
    cluster.wait_for(lambda: found(console.server, labelled) == list(PHOTOGRAPHS))
    assert found(console.server, "external.labels.subjects IS MISSING") == ["IMG_0004"]

    page = console.login()
    for word, key in (("coffee", "IMG_0001"), ("motorcycle", "IMG_0003"), (" Cat ", "IMG_0002")):
        rows = search(console, {"Subject": word})
        expect(rows.get_by_role("link")).to_have_text([key])
    expect(rows.locator("img")).to_have_js_property("naturalWidth", 451)
    expect(rows).to_contain_text("labelled")
    console.screenshot("labels-results")
    console.link("IMG_0002").click()
    expect(page.get_by_role("region", name="Extracted fields")).to_contain_text("resnet")
    console.screenshot("labels-object")

    for word in ("dog", "cat' OR '' = '"):
        search(console, {"Subject": word})
        expect(page.get_by_text("No matching objects")).to_be_visible()


def test_any_encoding_is_labelled_and_damage_is_reported(
    server, s3, bucket, command, photographs, tmp_path
):
    cluster.run(command[0], HERE / "awkward_images.py", photographs / "chelsea.png", tmp_path)
    files = {str(file.relative_to(tmp_path)): file for file in tmp_path.glob("*/*")}
    for key, file in files.items():
        s3.put_object(Bucket=bucket, Key=key, Body=file.read_bytes())
    server.admin("bucket", "set", bucket, "--extract", "on", "--wait")
    lines = server.admin("search", bucket, "size > 0", "--json").splitlines()
    labels = {one["key"]: one["external"]["labels"] for one in map(json.loads, lines)}
    assert labels.keys() == files.keys()

    assert labels.pop("good/invisible.png").keys() == {"model"}
    assert labels["good/turned.png"] == labels["good/plain.png"]
    for key, fields in labels.items():
        if key.startswith("good/"):
            assert "cat" in fields.get("subjects", ()), (key, fields)
        else:
            assert fields["error"].startswith("cannot decode the image"), (key, fields)


def test_it_has_one_thread_and_needs_no_writable_code(command, photographs):
    photograph = (photographs / "chelsea.png").read_bytes()
    request = json.dumps({"id": 7, "size": len(photograph), "type": "image/png"})
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", DENY_WRITE_EXECUTE, *command], **pipes) as process:
        assert process.stdout.readline() == b"ready\n"
        process.stdin.write(f"{request}\n".encode() + photograph)
        process.stdin.flush()
        response = json.loads(process.stdout.readline())
        assert response["id"] == 7 and "cat" in response["subjects"]
        assert len(os.listdir(f"/proc/{process.pid}/task")) == 1
    assert process.returncode == 0


def test_a_missing_model_is_reported_in_one_line(command, tmp_path):
    done = subprocess.run([*command[:2], tmp_path], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr.count("\n") == 1 and f"cannot load the model in {tmp_path}" in done.stderr
