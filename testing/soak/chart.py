"""Draws a run: one panel for each resource, and one line for each subject."""

import math
from pathlib import Path

import matplotlib
from checker import LAST_QUARTER, QUARTERS, SECOND_QUARTER, Run, level
from matplotlib.figure import Figure

COLUMNS = 3
POINTS = 40
TITLES = {
    "memory_mib": "memory, MiB",
    "descriptors": "descriptors",
    "threads": "threads",
    "files": "files (store: backups)",
    "disk_mib": "disk, MiB (store: backups)",
    "wal_mib": "write-ahead log, MiB",
    "keys": "keys",
    "leases": "leases",
    "watchers": "watchers",
    "p99_ms": "p99, ms",
    "cpu_cores": "CPU, cores",
}


def draw(run: Run, path: Path) -> None:
    """Writes the chart, in the format of the path's suffix."""
    minutes = run.seconds / 60
    rows = math.ceil(len(TITLES) / COLUMNS)
    figure = Figure(figsize=(10, 9), layout="constrained")
    figure.supxlabel(f"minutes at pace {run.plan['pace']:g}; the shaded quarters are compared")
    panels = {name: figure.add_subplot(rows, COLUMNS, place) for place, name in enumerate(TITLES, 1)}

    lines = {}
    for trend in run.trends():
        times = []
        levels = []
        for point in range(POINTS):
            if samples := run.samples(trend.subject, point, POINTS):
                times.append(minutes * (point + 0.5) / POINTS)
                levels.append(level(samples, trend.resource))
        colour = f"C{run.subjects.index(trend.subject)}"
        [lines[trend.subject]] = panels[trend.resource].plot(times, levels, color=colour, linewidth=1.2)

    for name, panel in panels.items():
        panel.set(title=TITLES[name], xlim=(0, minutes), ylim=(0, 1.1 * panel.get_ylim()[1]))
        for quarter in SECOND_QUARTER, LAST_QUARTER:
            panel.axvspan(minutes * quarter / QUARTERS, minutes * (quarter + 1) / QUARTERS, color="0.93")
    figure.legend(lines.values(), lines.keys(), loc="lower right", borderaxespad=6, ncols=2, frameon=False)

    # Texts stay texts, and the same samples give the same file.
    with matplotlib.rc_context({"svg.fonttype": "none", "svg.hashsalt": "soak"}):
        figure.savefig(path, metadata={"Date": None})
