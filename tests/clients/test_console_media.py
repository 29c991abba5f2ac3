"""The console's images and players, in a real browser."""

from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import expect
from test_console_search import SCRIPT, png
from test_discovery import SMALL

import cluster

# Red, green and blue for 20 seconds each, with noise that makes the file several megabytes long.
SCENES = "".join(f"color={name}:s=160x90:r=10:d=20[{name}];" for name in ("red", "lime", "blue"))
FILM = SCENES + "[red][lime][blue]concat=3,noise=alls=40:allf=t"
SEEK = """async (player, seconds) => {
  const event = (name) => new Promise((done) => player.addEventListener(name, done));
  player.currentTime = seconds;
  await event("seeked");
  const reached = player.currentTime;
  await player.play();
  while (player.currentTime <= reached) await event("timeupdate");
  player.pause();
  return reached;
}"""
COLOR = """(video) => {
  const canvas = new OffscreenCanvas(1, 1).getContext("2d");
  canvas.drawImage(video, 0, 0, 1, 1);
  return [...canvas.getImageData(0, 0, 1, 1).data.slice(0, 3)].map((value) => value > 128);
}"""


@pytest.fixture(scope="module")
def server(clean_environment, tmp_path_factory):
    folder = tmp_path_factory.mktemp("console-media")
    film, tone = folder / "film.webm", folder / "tone.wav"
    ffmpeg = ("ffmpeg", "-v", "error", "-f", "lavfi", "-i")
    cluster.run(*ffmpeg, FILM, "-c:v", "libvpx", "-deadline", "realtime", "-b:v", "1M", film)
    cluster.run(*ffmpeg, "sine=d=60:r=8000", tone)
    # The padding keeps it from being stored inline.
    still = png(320, 200) + bytes(1 << 19)
    with cluster.start(folder, *SMALL) as server:
        s3 = server.client("s3")
        s3.create_bucket(Bucket="media")
        for prefix in ("hot/", "cold/"):
            s3.put_object(Bucket="media", Key=f"{prefix}film.webm", Body=film.read_bytes())
            tone_key = f"{prefix}tone"
            s3.put_object(
                Bucket="media", Key=tone_key, Body=tone.read_bytes(), ContentType="audio/wav"
            )
            s3.put_object(Bucket="media", Key=f"{prefix}still.png", Body=still)
        server.admin("tier", "add", "COLD", tmp_path_factory.mktemp("tier"))
        server.admin("tier", "migrate", "media/cold/", "--wait")
        yield server
    cluster.remove(folder)


@pytest.fixture
def reads(console):
    """The keys whose data the browser has requested."""
    keys = set()

    def record(request):
        query = parse_qs(urlsplit(request.url).query, keep_blank_values=True)
        if request.method == "GET" and query.keys() - {"versionId"} == {"bucket", "key"}:
            keys.update(query["key"])

    console.context.on("request", record)
    return keys


def preview(console, key, **query):
    page = console.open("#/object", bucket="media", key=key, **query)
    expect(page.get_by_role("heading", level=1)).to_have_text(key.split("/")[-1])
    return page.get_by_role("region", name="Preview", exact=True)


def play_from_the_middle(player):
    expect(player).to_have_js_property("duration", 60)
    assert player.evaluate(SEEK, 30) == pytest.approx(30, abs=5)


def test_local_media_is_shown_and_plays_from_its_middle(console):
    console.login()
    image = preview(console, "hot/still.png").locator("img")
    expect(image).to_have_js_property("naturalWidth", 320)
    play_from_the_middle(preview(console, "hot/tone").locator("audio"))
    play_from_the_middle(preview(console, "hot/film.webm").locator("video"))


def test_a_migrated_video_loads_only_on_a_click_and_plays_from_its_middle(console, reads):
    console.login()
    for key in ("cold/still.png", "cold/tone", "cold/film.webm"):
        panel = preview(console, key)
        expect(panel).to_contain_text("This object is migrated")
    console.screenshot("media-migrated")
    assert reads == set()
    panel.get_by_role("button", name="Play").click()
    video = panel.locator("video")
    play_from_the_middle(video)
    assert video.evaluate(COLOR) == [False, True, False]
    assert reads == {"cold/film.webm"}
    console.screenshot("media-video")

    player = video.element_handle()
    console.link("Search").click()
    cluster.wait_for(lambda: player.evaluate("(it) => it.networkState === it.NETWORK_EMPTY"))


def test_a_version_whose_location_is_unknown_waits_for_a_click(console, reads):
    console.login()
    panel = preview(console, "cold/still.png", version="null")
    expect(panel).to_contain_text("It may be migrated")
    assert reads == set()
    panel.get_by_role("button", name="Show").click()
    expect(panel.locator("img")).to_have_js_property("naturalWidth", 320)


def test_results_load_only_local_images_until_a_click(console, reads):
    console.login()
    page = console.open("#/search", bucket="media")
    expect(console.rows("Results").locator("img")).to_have_js_property("naturalWidth", 320)
    assert reads == {"hot/still.png"}
    console.screenshot("media-results")
    console.button("Show cold/still.png").click()
    expect(page.get_by_role("dialog").locator("img")).to_have_js_property("naturalWidth", 320)
    console.button("Close").click()
    console.button("Play cold/film.webm").click()
    play_from_the_middle(page.get_by_role("dialog").locator("video"))
    console.screenshot("media-dialog")


def test_stored_html_and_svg_never_run(console, s3, reads):
    """The fixture `console` fails the test if a script calls `alert`."""
    console.login()
    bodies = {"svg": SCRIPT, "html": b"<!doctype html><script>alert(1)</script>"}
    for name, body in bodies.items():
        for declared in ("image/png", "video/mp4", "audio/wav"):
            key = f"pages/{name}-{declared[:5]}"
            s3.put_object(Bucket="media", Key=key, Body=body, ContentType=declared)
            expect(preview(console, key)).to_contain_text("cannot decode this format")
    reads.clear()
    for name, declared in (("svg", "image/svg+xml"), ("html", "text/html")):
        s3.put_object(Bucket="media", Key=f"pages/{name}", Body=bodies[name], ContentType=declared)
    console.open("#/search", bucket="media", expression="key IN ('pages/svg', 'pages/html')")
    expect(console.rows("Results")).to_have_count(2)
    expect(console.rows("Results").locator("button.preview")).to_have_count(0)
    assert reads == set()
