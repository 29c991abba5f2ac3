"""Compares the extracted fields of real files with those that ffprobe and exiftool report."""

import json
import random
import re
import socket
from datetime import datetime
from pathlib import Path

import media_files
import pytest

import cluster

MANUAL = Path(__file__).parents[2] / "docs/reference/extracted-fields.md"
TRUNCATED = [*media_files.IMAGES, "h264.mp4", "moov-first.mp4", "fragments.mp4", "prores.mov"]
TRUNCATED += ["h264.mkv", "vp9.webm", "variable.mp3", "rf64.wav"]
TRUNCATED += [f"song.{extension}" for extension in ("flac", "wav", "ogg", "opus", "m4a", "aiff")]
NAMES = [
    "-version",
    "$(touch marker); `touch marker` | touch marker.mxf",
    'it\'s "a" clip\\ *?.mxf',
    "concat:a|b",
    "line\nbreak %s {} é.mxf",
]


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    folder = tmp_path_factory.mktemp("media")
    media_files.make(folder)
    return folder


def flatten(record, prefix=""):
    fields = {}
    for name, value in record.items():
        is_group = isinstance(value, dict)
        fields |= flatten(value, f"{prefix}{name}.") if is_group else {prefix + name: value}
    return fields


def extract(server, bucket, objects):
    """Stores the objects in a new bucket with extraction on, and returns their fields by key."""
    s3 = server.client("s3")
    s3.create_bucket(Bucket=bucket)
    for key, body in objects.items():
        s3.put_object(Bucket=bucket, Key=key, Body=body, ContentType="text/html")
    server.admin("bucket", "set", bucket, "--extract", "on", "--wait")
    lines = server.admin("search", bucket, "size >= 0", "--json").splitlines()
    found = {record["key"]: flatten(record) for record in map(json.loads, lines)}
    assert found.keys() == objects.keys()
    return found


def group(fields, *groups):
    return {name: value for name, value in fields.items() if name.split(".")[0] in groups}


@pytest.fixture(scope="module")
def plain(clean_environment, tmp_path_factory):
    """A cluster without an external extractor."""
    with cluster.start(tmp_path_factory.mktemp("plain")) as server:
        yield server


@pytest.fixture(scope="module")
def intact(plain, files):
    """The fields of each file. Every key and every content type is misleading."""
    objects = {f"{path.name}.txt": path.read_bytes() for path in files.iterdir()}
    found = extract(plain, "intact", objects)
    return {key.removesuffix(".txt"): fields for key, fields in found.items()}


@pytest.fixture(scope="module")
def exiftool(files):
    return media_files.exiftool(files)


@pytest.mark.parametrize("name", media_files.RECORDINGS)
def test_recordings_agree_with_ffprobe(name, files, intact, exiftool):
    fields = intact[name]
    assert group(fields, "video", "audio", "extraction") == media_files.ffprobe(files / name)
    assert fields["file.type"] == exiftool[name]["file.type"]


@pytest.mark.parametrize("name", media_files.IMAGES)
def test_images_agree_with_exiftool(name, intact, exiftool):
    fields = group(intact[name], "file", "image", "exif", "extraction")
    assert fields.pop("file.extension") == name.split(".")[1]
    if name != "photo.gif":
        assert fields.keys() > media_files.EXIF.keys()
        fields["exif.taken"] = datetime.fromisoformat(fields["exif.taken"])
    assert fields == exiftool[name]


def test_damage_is_recorded_on_the_object_and_the_fields_found_are_kept(plain, files, intact):
    generator = random.Random(1)
    objects = {"unknown": b"\0\1" + generator.randbytes(100_000), "empty": b""}
    for name in TRUNCATED:
        data = (files / name).read_bytes()
        objects[f"cut/{name}"] = data[: len(data) * 3 // 4]
        objects[f"noise/{name}"] = data[:16] + generator.randbytes(len(data))
    found = extract(plain, "damaged", objects)
    for name in TRUNCATED:
        assert "truncated" in found[f"cut/{name}"].get("extraction.error", ""), name
        assert found[f"cut/{name}"]["file.type"] == intact[name]["file.type"]
        assert "extraction.error" in found[f"noise/{name}"], name
    kept = [("photo.jpg", "image.width"), ("moov-first.mp4", "video.codec")]
    kept += [("h264.mkv", "video.height"), ("song.flac", "audio.duration")]
    kept += [("song.aiff", "audio.codec"), ("song.opus", "audio.channels")]
    for name, field in kept:
        assert found[f"cut/{name}"][field] == intact[name][field]
    for key in ("unknown", "empty"):
        assert group(found[key], "file", "extraction") == {"file.type": "application/octet-stream"}


def test_tables_are_recognized_by_their_content(plain):
    text = 'name;"size, in µm"\r\n"two\r\nlines";1,5\r\nplain;2\r\n'
    objects = {
        "windows": text.encode("cp1252"),
        "signature": text.encode("utf-8-sig"),
        "unicode": text.replace(";", "\t").encode("utf-16"),
    }
    for key, fields in extract(plain, "tables", objects).items():
        assert fields["file.extension"] == ("tsv" if key == "unicode" else "csv")
        assert (fields["table.columns"], fields["table.rows"]) == (["name", "size, in µm"], 2)


@pytest.fixture(scope="module")
def probing(clean_environment, tmp_path_factory):
    """A cluster with the ffprobe command of the manual, for objects of every type."""
    folder = tmp_path_factory.mktemp("probing")
    section = re.search(r"```toml\n(\[extractor\]\n.*?)```", MANUAL.read_text(), re.DOTALL)[1]
    (folder / "data").mkdir()
    (folder / "data/config.toml").write_text(re.sub(r"(?m)^types = [^]]*]\n", "", section))
    with cluster.start(folder) as server:
        yield server


def test_ffprobe_reads_mxf_whatever_the_object_is_called(probing, tmp_path):
    clip = media_files.encode(tmp_path / "clip.mxf", media_files.MXF)
    # The program sees only the two ends of this file.
    options = "-f lavfi -i color=size=1280x720:duration=4 -c:v dnxhd -b:v 60M -pix_fmt yuv422p"
    large = media_files.encode(tmp_path / "large.mxf", options)
    assert large.stat().st_size > 16 << 20
    objects = dict.fromkeys(NAMES, clip.read_bytes())
    objects |= {"large": large.read_bytes(), "damaged": clip.read_bytes()[:200]}
    found = extract(probing, "clips", objects)
    for key, path in [*((name, clip) for name in NAMES), ("large", large)]:
        assert group(found[key], "video", "audio", "extraction") == media_files.ffprobe(path)
        assert found[key]["external.format.format_name"] == "mxf"
    assert "application/mxf" in found["damaged"]["extraction.error"]
    assert not list(probing.folder.rglob("marker*"))


def test_a_playlist_cannot_make_ffprobe_open_a_file_or_a_url(probing, tmp_path):
    segment = media_files.encode(tmp_path / "segment.ts", media_files.PICTURE)
    playlist = "#EXTM3U\n#EXT-X-TARGETDURATION:2\n#EXTINF:1.2,\n{}\n#EXT-X-ENDLIST\n"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/segment.ts"
        objects = {
            "file.m3u8": playlist.format(f"file:{segment}"),
            "url.m3u8": playlist.format(url),
            "list.ffconcat": "ffconcat version 1.0\nfile stdin\n",
            "segment.ts": segment.read_bytes(),
        }
        found = extract(probing, "playlists", objects)
        listener.setblocking(False)
        with pytest.raises(BlockingIOError):
            listener.accept()
    assert found.pop("segment.ts")["video.height"] == 144
    for fields in found.values():
        assert group(fields, "video", "audio", "external").keys() == {"external.error"}
        assert "extraction.error" not in fields
    assert "not on whitelist" in found["list.ffconcat"]["external.error"]
