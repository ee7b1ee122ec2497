"""The chart for the README, as SVG: a column for each state, and a group of bars for each part."""

from collections.abc import Iterator

from rounds import COLD, FLEET, WARM, Comparison
from servers import SERVERS

#: The title of each state that is drawn.
STATES = {COLD: COLD, WARM: WARM, FLEET: f"{FLEET}, cold, replayed"}
#: The x coordinate at which the first column begins.
LEFT = 250
COLUMN = 195
WIDTH = LEFT + COLUMN * len(STATES)
#: The length of a bar that takes as long as no mirror.
UNIT = 90
#: The largest multiple that is drawn. Longer bars are cut, so that the others stay readable.
LONGEST = 1.5
TOP = 76
ROW = 15
PADDING = 6
# The chart has its own background, because a page's theme may differ from the system's.
STYLE = """<style>
svg { font: 12px sans-serif; fill: #1f2328 }
.title { font-size: 14px } .title, .bold, .node text { font-weight: bold } .end { text-anchor: end }
.paper { fill: white } .rule { fill: #ddd } .faint { fill: #59636e }
.bar { fill: #b0b7bf } .node .bar { fill: #2f7fc1 }
@media (prefers-color-scheme: dark) {
  svg { fill: #e6edf3 } .paper { fill: #0d1117 } .rule { fill: #30363d } .faint { fill: #9ba5b0 }
  .bar { fill: #59636e } .node .bar { fill: #58a6ff }
}
</style>"""


def svg(comparisons: list[Comparison], distance: str) -> str:
    lines = [
        text(12, 22, "title", "Time of an install, as a multiple of the time with no mirror"),
        text(12, 41, "faint", f"Shorter is better. The line and the seconds show no mirror. {distance}"),
        *(text(LEFT + COLUMN * column, TOP - 8, "bold", title) for column, title in enumerate(STATES.values())),
    ]
    bottom = TOP
    for comparison in filter(Comparison.mirrors, comparisons):
        lines.extend(group(comparison, bottom))
        bottom += ROW * max(2, len(comparison.mirrors())) + 2 * PADDING
    for column in range(len(STATES)):
        lines.append(rectangle(LEFT + COLUMN * column + UNIT, TOP, 1, bottom - TOP, "faint"))
    height = bottom + PADDING
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">'
    return "\n".join([head, STYLE, rectangle(0, 0, WIDTH, height, "paper"), *lines, "</svg>\n"])


def group(comparison: Comparison, top: int) -> Iterator[str]:
    command, *remarks = comparison.title.split(", ")
    remarks.append(f"{comparison.seconds('direct', COLD):.1f} s")
    baseline = top + PADDING + 12
    yield rectangle(12, top, WIDTH - 24, 1, "rule")
    yield text(12, baseline, "bold", command)
    yield text(12, baseline + ROW, "faint", ", ".join(remarks))
    for row, server in enumerate(comparison.mirrors()):
        y = baseline + ROW * row
        yield f'<g class="{server}">'
        yield text(LEFT - 8, y, "end", SERVERS[server].title)
        for column, state in enumerate(STATES):
            if comparison.samples(server, state):
                yield from bar(LEFT + COLUMN * column, y, comparison.multiple(server, state))
        yield "</g>"


def bar(x: int, baseline: int, multiple: float) -> Iterator[str]:
    yield rectangle(x, baseline - 10, UNIT * min(multiple, LONGEST), ROW - 4, "bar")
    if multiple > LONGEST:
        for gap in (6, 12):
            yield rectangle(x + UNIT * LONGEST - gap, baseline - 10, 3, ROW - 4, "paper")
    yield text(x + COLUMN - 22, baseline, "end", f"{multiple:.2f}")


def rectangle(x: float, y: int, width: float, height: int, style: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{height}" class="{style}"/>'


def text(x: int, y: int, style: str, words: str) -> str:
    return f'<text x="{x}" y="{y}" class="{style}">{words}</text>'
