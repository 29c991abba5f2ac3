"""Draws the README's chart."""

from html import escape

from .cases import CASES
from .processes import Failure
from .results import Results, conditions, medians, number


def chart(results: Results) -> str:
    """Draws the CPU time with TLS. The colours suit both a light and a dark background."""
    pairs = {}
    for name in results["cases"]:
        enfilade, minio = (
            medians(results, f"{server}-tls", name) for server in ("enfilade", "minio")
        )
        if not enfilade or not minio:
            raise Failure(f"no chart: {name} lacks a round of enfilade-tls or minio-tls")
        pairs[name] = enfilade[1], minio[1]
    width, top, pitch, thickness = 720, 62, 32, 11
    left = 8 * max(13, *(len(CASES[name].title) for name in pairs))
    grey, blue, pale = "#757e89", "#2f81f7", "#9aa3ad"
    scale = (width - left - 146) / max(1, *(ours / theirs for ours, theirs in pairs.values()))
    height = top + pitch * len(pairs) + 22

    def text(x: float, y: float, words: str, style: str = "") -> str:
        return f'<text x="{x:.0f}" y="{y:.0f}" {style}'.rstrip() + f">{escape(words)}</text>"

    def bar(x: float, y: float, length: float, colour: str) -> str:
        size = f'width="{length:.1f}" height="{thickness}"'
        return f'<rect x="{x}" y="{y}" {size} rx="2" fill="{colour}"/>'

    title = "Server CPU time with TLS, relative to MinIO (shorter is better)"
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" role="img" fill="{grey}" font-size="12" '
        'font-family="system-ui, Helvetica, Arial, sans-serif">'
    )
    parts = [
        opening,
        f"<title>{title}</title>",
        text(left, 18, title, 'font-size="15" font-weight="600"'),
        bar(left, 32, thickness, blue),
        text(left + 17, 42, "Enfilade"),
        bar(left + 86, 32, thickness, pale),
        text(left + 103, 42, f"MinIO {results['versions']['minio'].removeprefix('RELEASE.')[:10]}"),
    ]
    for row, (name, (ours, theirs)) in enumerate(pairs.items()):
        y, unit, length = top + row * pitch, CASES[name].units[1], scale * ours / theirs
        label = f"{number(ours)} ({ours / theirs:.2f} ×)"
        parts += [
            text(left - 10, y + 16, CASES[name].title, 'text-anchor="end" font-size="13"'),
            bar(left, y, length, blue),
            text(left + length + 6, y + 9, label, f'fill="{blue}" font-weight="600"'),
            bar(left, y + thickness + 2, scale, pale),
            text(left + scale + 6, y + thickness + 12, f"{number(theirs)} {unit}"),
        ]
    footer = f"4+2 on six processes, 12+4 on eight; {conditions(results)}"
    parts += [text(left, height - 8, footer, 'font-size="11"'), "</svg>\n"]
    return "\n".join(parts)
