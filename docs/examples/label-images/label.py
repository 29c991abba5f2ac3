"""An extractor for Enfilade that labels images with a pretrained ResNet. install.py sets it up.

    label.py MODEL_FOLDER [MINIMUM_CONFIDENCE]

It speaks the protocol of `stay_alive` (docs/reference/extracted-fields.md), uses one thread, and
needs no network. NumPy evaluates the network, so no model runtime is installed.
"""

import io
import json
import os
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO, TypeAlias

# NumPy reads this when it is imported.
os.environ["OPENBLAS_NUM_THREADS"] = "1"

try:
    import numpy as np
    from numpy.lib.stride_tricks import sliding_window_view
    from numpy.typing import NDArray
    from PIL import AvifImagePlugin, Image, ImageOps, UnidentifiedImageError
    from safetensors.numpy import load_file
except ImportError as missing:
    sys.exit(f"label.py: {missing}; run it with the Python that install.py set up")

Array: TypeAlias = NDArray[np.float32]

ARCHITECTURES = ("resnet18", "resnet34", "resnet50", "resnet101", "resnet152")
# Pillow has many more decoders, and one of them starts Ghostscript.
FORMATS = ("JPEG", "PNG", "WEBP", "AVIF", "TIFF", "GIF", "BMP")
# At 4 bytes each, the copies that decoding makes fit in 1 GiB beside the model and the object.
PIXELS_MAX = 40_000_000
# A JPEG file is decoded at down to an eighth of its width and height, so it may have more.
# Pillow refuses twice this number.
Image.MAX_IMAGE_PIXELS = 125_000_000
AvifImagePlugin.DEFAULT_MAX_THREADS = 1
MINIMUM_CONFIDENCE = 0.5


def decode(data: bytes, side: int, crop: float) -> Image.Image:
    """Returns the upright central square of an image, as `side` x `side` RGB pixels.

    The square spans the share `crop` of the shorter edge.
    """
    image: Image.Image = Image.open(io.BytesIO(data), formats=FORMATS)
    width, height = image.size
    image.draft(None, (2 * side, 2 * side))
    if image.width * image.height > PIXELS_MAX:
        raise ValueError(f"{width} x {height} pixels are too many")
    image.load()
    try:
        ImageOps.exif_transpose(image, in_place=True)
    except (SyntaxError, TypeError, ValueError):
        pass  # Damaged EXIF data leaves the pixels usable.
    image = to_rgb(image)
    edge = min(image.size) * crop
    left, top = (image.width - edge) / 2, (image.height - edge) / 2
    box = (left, top, left + edge, top + edge)
    return image.resize((side, side), Image.Resampling.BICUBIC, box, reducing_gap=3)


def to_rgb(image: Image.Image) -> Image.Image:
    if image.mode.startswith(("I", "F")):
        # Pillow would clip deep grey at 255. Such files often use only a part of their range.
        values = np.nan_to_num(np.array(image, np.float32), copy=False, posinf=0, neginf=0)
        values -= min(values.min(), 0)
        values *= 255 / (values.max() or 1)
        image = Image.fromarray(values.astype(np.uint8))
    if image.has_transparency_data:
        layer = image if image.mode == "RGBA" else image.convert("RGBA")
        image = Image.new("RGB", image.size, "white")
        image.paste(layer, mask=layer)
    return image if image.mode == "RGB" else image.convert("RGB")


def windows(x: Array, size: int, stride: int) -> Array:
    """Views (channel, row, column) as (channel, window's row, window's column, row, column)."""
    if size > 1:
        x = np.pad(x, ((0, 0), (size // 2, size // 2), (size // 2, size // 2)))
    view = sliding_window_view(x, (size, size), axis=(1, 2))
    return view[:, ::stride, ::stride].transpose(0, 3, 4, 1, 2)


class ResNet:
    """The forward pass of timm's plain ResNets, by the names of their weights."""

    def __init__(self, file: Path) -> None:
        self.weights: dict[str, Array] = load_file(file)
        for name in [name for name in self.weights if name.endswith(".running_var")]:
            self.fold(name.removesuffix(".running_var"))

    def fold(self, norm: str) -> None:
        """Merges a batch normalization into the convolution before it."""
        parts = ("weight", "bias", "running_mean", "running_var")
        gain, bias, mean, variance = (self.weights.pop(f"{norm}.{part}") for part in parts)
        convolution = norm.replace("bn", "conv").replace("downsample.1", "downsample.0")
        scale = gain / np.sqrt(variance + 1e-5)
        self.weights[f"{convolution}.weight"] *= scale[:, None, None, None]
        self.weights[f"{convolution}.bias"] = (bias - mean * scale)[:, None, None]

    def has(self, name: str) -> bool:
        return f"{name}.weight" in self.weights

    def convolve(self, name: str, x: Array, stride: int = 1) -> Array:
        kernels = self.weights[f"{name}.weight"]
        patches = windows(x, kernels.shape[-1], stride)
        flat = kernels.reshape(len(kernels), -1)
        y = (flat @ patches.reshape(flat.shape[1], -1)).reshape(-1, *patches.shape[-2:])
        y += self.weights[f"{name}.bias"]
        return y

    def block(self, name: str, x: Array, stride: int) -> Array:
        strides = (1, stride, 1) if self.has(f"{name}.conv3") else (stride, 1)
        y = x
        for number, step in enumerate(strides, 1):
            y = self.convolve(f"{name}.conv{number}", y if number == 1 else y.clip(0), step)
        shortcut = f"{name}.downsample.0"
        y += self.convolve(shortcut, x, stride) if self.has(shortcut) else x
        return y.clip(0)

    def probabilities(self, x: Array) -> Array:
        x = windows(self.convolve("conv1", x, 2).clip(0), 3, 2).copy().max(axis=(1, 2))
        for layer in range(1, 5):
            index = 0
            while self.has(f"layer{layer}.{index}.conv1"):
                x = self.block(f"layer{layer}.{index}", x, 2 if layer > 1 and index == 0 else 1)
                index += 1
        logits = self.weights["fc.weight"] @ x.mean(axis=(1, 2)) + self.weights["fc.bias"]
        odds: Array = np.exp(logits - logits.max())
        odds /= odds.sum()
        return odds


def categories() -> Iterator[tuple[list[str], list[int]]]:
    """The names of each category, and the numbers of its classes."""
    text = Path(__file__).with_name("categories.txt").read_text()
    # An indented line continues the one above.
    for line in text.replace("\n ", " ").splitlines():
        if line and not line.startswith("#"):
            names, _, members = line.partition(": ")
            ranges = [member.split("-") for member in members.split()]
            yield names.split(", "), [n for r in ranges for n in range(int(r[0]), int(r[-1]) + 1)]


class Labeller:
    def __init__(self, folder: Path, minimum: float) -> None:
        config = json.loads((folder / "config.json").read_text())
        if config.get("architecture") not in ARCHITECTURES or config["num_classes"] != 1000:
            raise ValueError(f"it is not timm's {', '.join(ARCHITECTURES)} for ImageNet-1k")
        if not 0 < minimum <= 1:
            raise ValueError(f"the minimum confidence is {minimum}, not above 0 and at most 1")
        self.minimum = minimum
        self.input = config["pretrained_cfg"]
        self.name = ".".join(filter(None, (config["architecture"], self.input.get("tag"))))
        self.network = ResNet(folder / "model.safetensors")
        lines = (folder / "classes.txt").read_text().lower().splitlines()
        self.classes = [line.split(", ") for line in lines]
        self.categories = list(categories())
        # Once it has freed a large block, glibc keeps smaller ones instead of unmapping them. That
        # saves about 3,000 page faults for each image.
        np.empty(30 << 20, np.uint8)

    def tensor(self, data: bytes) -> Array:
        image = decode(data, self.input["input_size"][-1], self.input["crop_pct"])
        x = (np.asarray(image) / 255 - self.input["mean"]) / self.input["std"]
        return np.ascontiguousarray(x.transpose(2, 0, 1), np.float32)

    def fields(self, data: bytes) -> dict[str, object]:
        try:
            tensor = self.tensor(data)
        except UnidentifiedImageError:
            return {"error": "cannot decode the image: its format is unknown or damaged"}
        except Exception as error:  # noqa: BLE001 (decoders raise all kinds for damaged files)
            return {"error": f"cannot decode the image: {str(error) or type(error).__name__}"}
        odds = self.network.probabilities(tensor)
        likely = sorted(np.flatnonzero(odds >= self.minimum), key=lambda number: -odds[number])
        found = [(self.classes[number], odds[number]) for number in likely]
        # The model may be sure of a dog while it is unsure of the breed.
        for names, members in self.categories:
            # Guessing alone would give "animal" 0.4.
            chance = len(members) / len(odds)
            confidence = (odds[members].sum() - chance) / (1 - chance)
            if confidence >= self.minimum:
                found.append((names, confidence))
        if not found:
            return {"model": self.name}
        return {
            "model": self.name,
            "best": found[0][0][0],
            "confidence": round(float(found[0][1]), 2),
            "subjects": list(dict.fromkeys(name for names, _ in found for name in names)),
        }


def serve(labeller: Labeller, requests: BinaryIO) -> None:
    print("ready", flush=True)
    for line in requests:
        request = json.loads(line)
        fields = labeller.fields(requests.read(request["size"]))
        print(json.dumps({"id": request["id"]} | fields), flush=True)


def main() -> None:
    if len(sys.argv) not in (2, 3):
        sys.exit("usage: label.py MODEL_FOLDER [MINIMUM_CONFIDENCE]")
    warnings.simplefilter("ignore")
    try:
        minimum = float(sys.argv[2]) if sys.argv[2:] else MINIMUM_CONFIDENCE
        labeller = Labeller(Path(sys.argv[1]), minimum)
        # A model that cannot run must fail now, not be blamed on each image.
        labeller.network.probabilities(np.zeros(labeller.input["input_size"], np.float32))
    except Exception as error:  # noqa: BLE001 (the operator sees only the first line)
        sys.exit(f"label.py: cannot load the model in {sys.argv[1]}: {error!r}")
    serve(labeller, sys.stdin.buffer)


if __name__ == "__main__":
    main()
