"""The bar chart of the manual's page on performance, as SVG."""

from html import escape

from benchmarks import report

#: Pixels: the labels' width, the bars' width, the height of a row and of the legend.
LEFT, WIDTH, ROW, TOP = 300, 380, 30, 44
BUILDS = {"pure": "#8fb3d9", "compiled": "#1f5c99"}


def chart(rows: list[tuple[str, list[float]]]) -> str:
    """A pair of bars for each row, and a line for etcd."""
    scale = WIDTH / max(max(ratios) for _, ratios in rows)
    height = TOP + ROW * len(rows)
    shapes = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{LEFT + WIDTH + 40}" height="{height}">',
        '<g font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/>',
        '<text x="8" y="18" font-weight="bold">Calls for a second of CPU time (etcd = 1)</text>',
    ]
    for number, (build, colour) in enumerate(BUILDS.items()):
        x = LEFT + 200 + 70 * number
        shapes.append(f'<rect x="{x}" y="8" width="11" height="11" fill="{colour}"/>')
        shapes.append(f'<text x="{x + 15}" y="18">{build}</text>')
    for number, (label, ratios) in enumerate(rows):
        y = TOP + ROW * number
        shapes.append(f'<text x="{LEFT - 8}" y="{y + 15}" text-anchor="end">{escape(label)}</text>')
        for top, ratio, colour in zip((y, y + 12), ratios, BUILDS.values(), strict=True):
            size = round(ratio * scale)
            shapes.append(
                f'<rect x="{LEFT}" y="{top}" width="{size}" height="11" fill="{colour}"/>'
            )
            shapes.append(
                f'<text x="{LEFT + size + 4}" y="{top + 10}">{report.number(ratio)}</text>'
            )
    x = LEFT + round(scale)
    shapes.append(f'<path d="M{x} {TOP - 6}V{height}" stroke="black" stroke-dasharray="3"/>')
    shapes.append(f'<text x="{x}" y="{TOP - 10}" text-anchor="middle">etcd</text>')
    return "\n".join([*shapes, "</g></svg>\n"])
