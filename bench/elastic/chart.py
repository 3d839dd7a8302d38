"""Draws panels of lines or stacked bars over one time axis, as SVG."""

import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from html import escape
from typing import NamedTuple

WIDTH = 900
LEFT = 52
RIGHT = 770
TOP = 62
TITLE_HEIGHT = 40
TIME_STEP_SECONDS = 30
BAR_SECONDS = 3
# Okabe and Ito's, which the colour-blind can tell apart.
COLOURS = ("#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9")


class Point(NamedTuple):
    at: float
    value: float


class Plot(NamedTuple):
    """Turns times and values into coordinates."""

    x_of: Callable[[float], float]
    y_of: Callable[[float], float]


@dataclass(frozen=True)
class Lines:
    title: str
    series: dict[str, list[Point]]
    height: int
    colours: Sequence[str] = COLOURS

    def highest(self) -> float:
        return max((point.value for points in self.series.values() for point in points), default=0)

    def levels(self) -> list[float]:
        """The values of the grid lines. The last is above every point."""
        steps_max = self.height // 25
        highest = self.highest() or steps_max
        unit = 10 ** math.floor(math.log10(highest / steps_max))
        step = next(unit * factor for factor in (1, 2, 5, 10) if unit * factor * steps_max >= highest)
        return [step * index for index in range(math.ceil(highest / step) + 1)]

    def shapes(self, plot: Plot) -> list[str]:
        shapes = []
        for points, colour in zip(self.series.values(), self.colours, strict=False):
            path = " ".join(f"{plot.x_of(at):.1f},{plot.y_of(value):.1f}" for at, value in points)
            shapes.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="1.6"/>')
        return shapes


class Bars(Lines):
    """Each bar adds up the values of `BAR_SECONDS`."""

    def bars(self) -> dict[float, list[float]]:
        bars = defaultdict(lambda: [0] * len(self.series))
        for index, points in enumerate(self.series.values()):
            for at, value in points:
                bars[at // BAR_SECONDS * BAR_SECONDS][index] += value
        return bars

    def highest(self) -> float:
        return max(map(sum, self.bars().values()), default=0)

    def shapes(self, plot: Plot) -> list[str]:
        shapes = []
        for at, values in self.bars().items():
            left = plot.x_of(at)
            right = plot.x_of(at + BAR_SECONDS) - 1
            below = 0
            for value, colour in zip(values, self.colours, strict=False):
                if value:
                    shapes.append(box(left, plot.y_of(below + value), right, plot.y_of(below), colour))
                below += value
        return shapes


def draw(heading: str, panels: list[Lines], events: dict[str, float], start: float, end: float) -> str:
    def x_of(at: float) -> float:
        return LEFT + (RIGHT - LEFT) * (at - start) / (end - start)

    axis = TOP + sum(TITLE_HEIGHT + panel.height for panel in panels)
    parts = [box(0, 0, WIDTH, axis + 32, "white"), text(LEFT, 24, heading, 'font-size="15"')]
    for name, at in events.items():
        parts.append(f'<path d="M{x_of(at):.1f} {TOP - 20}V{axis}" stroke="#888" stroke-dasharray="4 3"/>')
        parts.append(text(x_of(at) + 5, TOP - 8, name, 'font-style="italic"'))
    for seconds in range(0, int(end - start) + 1, TIME_STEP_SECONDS):
        parts.append(text(x_of(start + seconds), axis + 20, f"{seconds} s", 'text-anchor="middle"'))
    top = TOP
    for panel in panels:
        parts += draw_panel(panel, top + TITLE_HEIGHT, x_of)
        top += TITLE_HEIGHT + panel.height
    style = 'font-family="sans-serif" font-size="12" fill="#222" stroke-linejoin="round"'
    header = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {axis + 32}" {style}>'
    return "\n".join([header, *parts, "</svg>\n"])


def draw_panel(panel: Lines, top: float, x_of: Callable[[float], float]) -> list[str]:
    levels = panel.levels()
    plot = Plot(x_of, lambda value: top + panel.height * (1 - value / levels[-1]))
    # The outline keeps the events' lines out of the letters.
    outlined = 'font-weight="bold" stroke="white" stroke-width="8" paint-order="stroke"'
    parts = [text(LEFT, top - 10, panel.title, outlined)]
    for level in levels:
        parts.append(f'<path d="M{LEFT} {plot.y_of(level):.1f}H{RIGHT}" stroke="#e3e3e3"/>')
        parts.append(text(LEFT - 6, plot.y_of(level) + 4, f"{level:,g}", 'text-anchor="end"'))
    parts += panel.shapes(plot)
    for row, (name, colour) in enumerate(zip(panel.series, panel.colours, strict=False)):
        y = top + 17 * row
        parts.append(box(RIGHT + 14, y, RIGHT + 24, y + 10, colour))
        parts.append(text(RIGHT + 30, y + 9, name))
    return parts


def box(left: float, top: float, right: float, bottom: float, colour: str) -> str:
    return f'<path d="M{left:.1f} {top:.1f}H{right:.1f}V{bottom:.1f}H{left:.1f}z" fill="{colour}"/>'


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" {attributes}>{escape(content)}</text>'
