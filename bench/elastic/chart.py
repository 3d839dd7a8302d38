"""Draws panels of lines over one time axis, as SVG."""

import math
from dataclasses import dataclass
from html import escape
from typing import NamedTuple

WIDTH = 900
LEFT = 56
RIGHT = 770
TOP = 30
PANEL_HEIGHT = 170
PLOT_HEIGHT = 124
TIME_STEP_SECONDS = 30
# Okabe and Ito's, which the colour-blind can tell apart.
COLOURS = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000000", "#999999"]


class Point(NamedTuple):
    at: float
    value: float


@dataclass(frozen=True)
class Panel:
    title: str
    lines: dict[str, list[Point]]
    is_logarithmic: bool = False

    def levels(self) -> list[float]:
        """The values of the grid lines, which are evenly spaced. The last is above every point."""
        highest = max((point.value for points in self.lines.values() for point in points), default=0) or 4
        if self.is_logarithmic:
            return [10**power for power in range(max(1, math.ceil(math.log10(highest))) + 1)]
        unit = 10 ** math.floor(math.log10(highest / 4))
        step = next(unit * factor for factor in (1, 2, 5, 10) if unit * factor * 4 >= highest)
        return [step * index for index in range(math.ceil(highest / step) + 1)]

    def height(self, value: float, top_level: float) -> float:
        if self.is_logarithmic:
            return PLOT_HEIGHT * math.log10(max(1, value)) / math.log10(top_level)
        return PLOT_HEIGHT * value / top_level


def draw(panels: list[Panel], events: dict[str, float], start: float, end: float) -> str:
    def x_of(at: float) -> float:
        return LEFT + (RIGHT - LEFT) * (at - start) / (end - start)

    axis = TOP + PANEL_HEIGHT * len(panels)
    parts = [f'<rect width="{WIDTH}" height="{axis + 20}" fill="white"/>']
    for name, at in events.items():
        parts.append(f'<path d="M{x_of(at):.1f} 8V{axis - 16}" stroke="#999" stroke-dasharray="4 3"/>')
        parts.append(text(x_of(at) + 4, 18, name))
    for seconds in range(0, int(end - start) + 1, TIME_STEP_SECONDS):
        parts.append(text(x_of(start + seconds), axis + 2, f"{seconds} s", 'text-anchor="middle"'))
    for index, panel in enumerate(panels):
        top = TOP + PANEL_HEIGHT * index + 30
        bottom = top + PLOT_HEIGHT
        levels = panel.levels()
        parts.append(text(LEFT, top - 10, panel.title, 'font-weight="bold"'))
        for level in levels:
            y = bottom - panel.height(level, levels[-1])
            parts.append(f'<path d="M{LEFT} {y:.1f}H{RIGHT}" stroke="#e3e3e3"/>')
            parts.append(text(LEFT - 6, y + 4, f"{level:,g}", 'text-anchor="end"'))
        for number, (name, points) in enumerate(panel.lines.items()):
            colour = COLOURS[number % len(COLOURS)]
            path = " ".join(
                f"{x_of(at):.1f},{bottom - panel.height(value, levels[-1]):.1f}" for at, value in points
            )
            parts.append(f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="1.5"/>')
            parts.append(text(RIGHT + 12, top + 10 + 16 * number, name, f'fill="{colour}"'))
    style = 'font-family="sans-serif" font-size="12" fill="#222"'
    header = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {axis + 20}" {style}>'
    return "\n".join([header, *parts, "</svg>\n"])


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.1f}" y="{y:.1f}" {attributes}>{escape(content)}</text>'
