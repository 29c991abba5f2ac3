#!/usr/bin/env python3
"""Installs the image labeller in a folder, and prints its section of a node's configuration."""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

SOURCES = Path(__file__).resolve().parent
MODEL = "timm/resnet50.a1_in1k"
MODEL_FILES = ("config.json", "model.safetensors")
# Only the set-up needs these: timm for its list of ImageNet's classes, and the hub's client.
TIMM, HUB = "timm==1.1.0", "huggingface_hub"
DOWNLOAD = """
import sys, huggingface_hub
try:
    for file in sys.argv[3:]:
        huggingface_hub.hf_hub_download(sys.argv[1], file, local_dir=sys.argv[2])
except Exception as error:
    sys.exit(str(error))
"""
SECTION = """\
[[extractors]]
name = "labels"
command = {command}
types = [
  "image/jpeg", "image/png", "image/webp", "image/avif", "image/tiff", "image/gif", "image/bmp",
]
memory = "1GiB"
cpu = "30s"
whole_up_to = "64MiB"
stay_alive = true"""


def run(step: str, *command: str | Path, **variables: str) -> None:
    """Runs a step, and leaves standard output to the section."""
    print(f"install.py: {step}", file=sys.stderr)
    env = os.environ | variables
    done = subprocess.run(
        command, env=env, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False
    )
    if done.returncode != 0:
        sys.exit(f"install.py: {step} failed")


def class_names(timm: Path) -> str:
    """One line of synonyms for each output of the model."""
    info = timm / "data/_info"
    lines = (info / "imagenet_synset_to_lemma.txt").read_text().splitlines()
    names = dict(line.split("\t") for line in lines)
    return "".join(f"{names[id]}\n" for id in (info / "imagenet_synsets.txt").read_text().split())


def install(folder: Path, model: str, scratch: Path) -> list[str]:
    """Returns the extractor's command. An installed model stays until the new one has run."""
    python = folder / "venv/bin/python"
    pip = (python, "-m", "pip", "install", "--quiet", "--only-binary", ":all:")
    run("creating the virtual environment", sys.executable, "-m", "venv", folder / "venv")
    run("installing NumPy and Pillow", *pip, "--upgrade", "-r", SOURCES / "requirements.txt")

    source, staged, tools = Path(model), scratch / "model", scratch / "tools"
    if not source.is_dir():
        source = scratch / "download"
        run("installing the hub's client", *pip, "--target", tools, HUB)
        download = (python, "-c", DOWNLOAD, model, source, *MODEL_FILES)
        run(f"downloading {model}", *download, PYTHONPATH=str(tools))
    staged.mkdir()
    for name in MODEL_FILES:
        shutil.copyfile(source / name, staged / name)
    run("fetching the names of the classes", *pip, "--target", tools, "--no-deps", TIMM)
    (staged / "classes.txt").write_text(class_names(tools / "timm"))
    run("trying the model", python, SOURCES / "label.py", staged)

    shutil.copytree(staged, folder / "model", dirs_exist_ok=True)
    for name in ("label.py", "categories.txt") if folder != SOURCES else ():
        shutil.copyfile(SOURCES / name, folder / name)
    return [str(path) for path in (python, folder / "label.py", folder / "model")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="where to install, such as /opt/enfilade-labels")
    parser.add_argument(
        "--model",
        default=MODEL,
        help="one of timm's ResNets for ImageNet-1k: its name on the Hugging Face Hub, or a folder "
        f"with its {' and '.join(MODEL_FILES)} (default: {MODEL})",
    )
    arguments = parser.parse_args()
    if arguments.model.startswith(("/", ".")) and not Path(arguments.model).is_dir():
        parser.error(f"--model: {arguments.model} is not a folder")
    folder = arguments.folder.resolve()
    # The node runs as another user.
    os.umask(0o022)
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder) as scratch:
            command = install(folder, arguments.model, Path(scratch))
    except OSError as error:
        sys.exit(f"install.py: {error}")
    print("install.py: add this to each node's configuration, and restart it:", file=sys.stderr)
    print("\n" + SECTION.format(command=json.dumps(command, ensure_ascii=False)))


if __name__ == "__main__":
    main()
