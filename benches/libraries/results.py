"""The report: RESULTS.md and its plots, made from the raw results of run.py and nothing else."""

import math
import statistics

import plot

RECALLS = [0.95, 0.99]
# The ef at which indexes are compared for how well they were built.
EF_OF_BUILD = 64
# A build counts as equal if its index finds at most so much less at EF_OF_BUILD.
RECALL_SLACK = 0.01

# How many times as fast as the best library, and how long a build may take beside the fastest.
SPEED_WANTED, BUILD_WANTED = 1.5, 0.5


def memory_wanted(dim):
    """Bytes per point beyond its vector."""
    return 1.25 * dim + 220


class Figures:
    """One contestant's figures on one data set."""

    def __init__(self, name, raw, shape):
        self.name, self.library, self.about = name, raw["library"], raw["about"]
        self.refused = raw.get("refused")
        self.build_s, self.insert_s = raw.get("build_s"), raw.get("insert_s", 0)
        if "index_bytes" in raw:
            self.bytes_per_point = raw["index_bytes"] / shape["points"]
            self.beyond_vectors = self.bytes_per_point - 4 * shape["dim"]
        # Of ef to recall and queries per second.
        self.sweep = {
            int(ef): (point["recall"], shape["queries"] / statistics.median(point["seconds"]))
            for ef, point in raw["sweep"].items()
        }
        # Of ef to distances per query, where they are counted.
        self.distances = {int(ef): point["distances"] / shape["queries"] for ef, point in raw["sweep"].items() if point["distances"]}

    def recall_at(self, ef):
        """Where the sweep ended before this ef, what it ended with."""
        efs = [swept for swept in self.sweep if swept <= ef]
        return self.sweep[max(efs)][0] if efs else None

    def speed_at(self, recall):
        """Queries per second at a recall, between the two measured points around it; and whether it lies between two. The
        smallest ef may find more already: then that point stands. None where the recall was not reached."""
        points = [self.sweep[ef] for ef in sorted(self.sweep)]
        for place, (found, speed) in enumerate(points):
            if found < recall:
                continue
            if place == 0:
                return speed, False
            before, speed_before = points[place - 1]
            share = (recall - before) / (found - before)
            return math.exp(math.log(speed_before) + share * (math.log(speed) - math.log(speed_before))), True
        return None


class Competition:
    """All contestants of one data set, at one level of instructions."""

    def __init__(self, name, level, raw):
        self.name, self.level, self.shape = name, level, raw
        self.all = [Figures(name, one, raw) for name, one in raw["levels"][level].items()]
        self.measured = [one for one in self.all if one.sweep]
        self.ours = next((one for one in self.measured if one.name == "quiver"), None)

    def best(self, recall: float, *, is_ours: bool):
        """The fastest of our types, or of all others, at a recall, with its speed; None where nobody reached it."""
        entitled = [one for one in self.measured if (one.library == "quiver") == is_ours]
        reached = [(one.speed_at(recall)[0], one) for one in entitled if one.speed_at(recall)]
        return max(reached, key=lambda pair: pair[0], default=None)

    def fastest_build(self):
        """Of the others' indexes that find as much as ours with the same ef."""
        floor = self.ours.recall_at(EF_OF_BUILD) - RECALL_SLACK
        others = [one for one in self.measured if one.library != self.ours.library]
        equal = [one for one in others if one.recall_at(EF_OF_BUILD) >= floor]
        return min(equal, key=lambda one: one.build_s, default=None)


# --- tables -----------------------------------------------------------------------------------------------------------


def table(header, rows):
    """Markdown; the first column of text, the others of numbers."""
    line = "|---|" + "---:|" * (len(header) - 1)
    return "\n".join([f"| {' | '.join(header)} |", line, *(f"| {' | '.join(row)} |" for row in rows)]) + "\n"


def speed_text(one, recall):
    found = one.speed_at(recall)
    if found is None:
        return "not reached"
    return f"{found[0]:,.0f}" + ("" if found[1] else f" ({one.sweep[min(one.sweep)][0]:.3f})")


def ratio_text(competition, one, recall):
    ours, theirs = competition.ours and competition.ours.speed_at(recall), one.speed_at(recall)
    if one is competition.ours or not ours or not theirs:
        return ""
    return f"{ours[0] / theirs[0]:.2f}"


def speeds(competition):
    header = ["", *(cell for recall in RECALLS for cell in (f"at {recall}", "quiver / this")), "highest recall measured"]
    order = sorted(competition.measured, key=lambda one: -(one.speed_at(RECALLS[-1]) or (0,))[0])
    rows = [
        [
            f"**{one.name}**" if one is competition.ours else one.name,
            *(cell for recall in RECALLS for cell in (speed_text(one, recall), ratio_text(competition, one, recall))),
            f"{max(found for found, _ in one.sweep.values()):.4f}",
        ]
        for one in order
    ]
    return table(header, rows)


def builds(competition):
    header = ["", "build, s", "quiver / this", f"recall at ef {EF_OF_BUILD}", "bytes per point", "beyond the f32 vector"]
    ours, rows = competition.ours, []
    for one in sorted(competition.measured, key=lambda one: one.build_s):
        ratio = f"{ours.build_s / one.build_s:.2f}" if ours and one is not ours else ""
        name = f"**{one.name}**" if one is ours else one.name
        figures = [f"{one.bytes_per_point:,.0f}", f"{one.beyond_vectors:,.0f}"]
        rows.append([name, f"{one.build_s:,.1f}", ratio, f"{one.recall_at(EF_OF_BUILD):.4f}", *figures])
    return table(header, rows)


def sweeps(competition):
    efs = sorted({ef for one in competition.measured for ef in one.sweep})

    def cell(one, ef):
        return f"{one.sweep[ef][0]:.4f} / {one.sweep[ef][1]:,.0f}" if ef in one.sweep else ""

    rows = [[str(ef), *(cell(one, ef) for one in competition.measured)] for ef in efs]
    return table(["ef", *(one.name for one in competition.measured)], rows)


# --- targets ----------------------------------------------------------------------------------------------------------


def marked(text: str, is_reached: bool) -> str:
    return text if is_reached else f"**{text}**"


def speed_target(competition: Competition, recall: float) -> str:
    ours, best = competition.best(recall, is_ours=True), competition.best(recall, is_ours=False)
    if ours is None:
        return marked("not reached", False)
    if best is None:
        return "no other library reached it"
    ratio = ours[0] / best[0]
    return f"{marked(f'{ratio:.2f}', ratio >= SPEED_WANTED)} ({ours[1].name} / {best[1].name})"


def build_target(competition: Competition) -> str:
    fastest = competition.fastest_build()
    if fastest is None:
        return "no other library of equal recall"
    ratio = competition.ours.build_s / fastest.build_s
    return f"{marked(f'{ratio:.2f}', ratio <= BUILD_WANTED)} ({fastest.name})"


def memory_target(competition: Competition) -> str:
    wanted, held = memory_wanted(competition.shape["dim"]), competition.ours.beyond_vectors
    return f"{marked(f'{held:,.0f}', held <= wanted)} (at most {wanted:,.0f})"


def targets(data_sets: list[list[Competition]]) -> str:
    searched = [one for levels in data_sets for one in levels if one.ours]
    built = [levels[0] for levels in data_sets if levels[0].ours]
    return "\n".join(
        [
            f"Bold marks a missed target. QPS of Quiver's fastest variant / QPS of the fastest library (at least {SPEED_WANTED}):\n",
            table(
                ["", "instructions", *(f"at recall {recall}" for recall in RECALLS)],
                [[one.name, one.level, *(speed_target(one, recall) for recall in RECALLS)] for one in searched],
            ),
            table(
                ["", f"build time / fastest library at equal recall (at most {BUILD_WANTED})", "bytes per point beyond the f32 vector"],
                [[one.name, build_target(one), memory_target(one)] for one in built],
            ),
        ]
    )


# --- the text ---------------------------------------------------------------------------------------------------------


def machine_table(raw):
    machine = raw["machine"]
    rows = [
        ["CPU", f"{machine['cpu']}, {machine['cores']} cores; {', '.join(machine['simd'])}"],
        ["memory", f"{machine['memory_gib']} GiB"],
        ["system", f"{machine['system']}, Python {machine['python']}"],
        ["date", raw["date"]],
        *([library, version] for library, version in raw["versions"].items()),
    ]
    return "\n".join(["| | |", "|---|---|", *(f"| {' | '.join(row)} |" for row in rows)]) + "\n"


def method(raw):
    its = raw["parameters"]
    m, alpha = its["m"], its["alpha"]
    rounds = f"{its['rounds']} rounds" if its["rounds"] > 1 else "one round"
    return f"""\
Every index uses M={m}, ef_construction={its["ef_construction"]} and k={its["k"]}. Vamana gets {2 * m} neighbors per point, like level 0 of an
HNSW graph, and an alpha of {alpha["euclid"]} for L2 and {alpha["cosine"]} for cosine. Cosine is the inner product of normalized vectors.

Each library runs in its own process. The indexes are built one after the other with {its["threads"]} threads, and timed by the
wall clock. The libraries then take turns searching on one thread at each ef, timed by the CPU time of the process. The tables
show medians of {rounds}. To measure an older instruction set, the newer instructions are hidden from every process. Quiver
then rebuilds its index, and the other libraries load the one that they built first.

- Recall is the share of the exact {its["k"]} nearest neighbors that a search returns, compared by ID in the same way for all.
- Queries per second (QPS) at a given recall are interpolated logarithmically between the two nearest measurements, and never
  extrapolated. If the smallest ef ({its["ef_min"]}) already exceeds that recall, its QPS is shown with its recall in parentheses.
- "quiver / this" is Quiver's figure divided by the figure in that row. Quiver is faster if the ratio is above 1 for QPS, or
  below 1 for build time.
- A build has equal recall if its recall at ef {EF_OF_BUILD} is at most {RECALL_SLACK} below Quiver's. The build time of zvec is the time of
  `optimize`, which indexes the points that were inserted before.
- Bytes per point are the growth of the process's memory after the build and one pass of searches. "Beyond the f32 vector"
  subtracts 4 bytes per dimension, so it can be negative for an index that keeps no f32 copy.
"""


def build_notes(competition: Competition) -> str:
    lines = [
        f"- {one.name}: inserting the points before the build took another {one.insert_s:,.1f} s."
        for one in competition.measured
        if one.insert_s
    ]
    return "".join(f"{line}\n" for line in lines)


def search_notes(competition: Competition) -> str:
    lines = [f"- {one.name} failed: {one.refused}" for one in competition.all if one.refused]
    ours = competition.ours
    for recall in RECALLS if ours else []:
        if ef := min((ef for ef, (found, _) in ours.sweep.items() if found >= recall), default=None):
            distances, each_ns = ours.distances[ef], 1e9 / ours.sweep[ef][1] / ours.distances[ef]
            lines.append(f"- quiver reaches recall {recall} at ef {ef}: {distances:,.0f} distances per query, {each_ns:.0f} ns of query time per distance.")
    return "".join(f"{line}\n" for line in lines)


def level_section(competition: Competition) -> str:
    return "\n".join(
        [
            f"### {competition.name}, {competition.level}\n",
            f"![recall and queries per second](plots/{competition.name}-{competition.level}.svg)\n",
            "Throughput (QPS) on one thread, by recall:\n",
            speeds(competition),
            search_notes(competition),
        ]
    )


def section(levels: list[Competition]) -> str:
    built, shape = levels[0], levels[0].shape
    metric = {"euclid": "L2", "cosine": "cosine"}[shape["metric"]]
    about = f"{shape['points']:,} points of {shape['dim']} dimensions, {metric}; {shape['queries']:,} held-out queries."
    head = [f"## {built.name}\n", f"{about} Build time and memory with {built.level}:\n", builds(built), build_notes(built)]
    details = [f"<details><summary>Recall / QPS for each ef, with {built.level}</summary>\n", sweeps(built), "</details>\n"]
    return "\n".join([*head, *details, *map(level_section, levels)])


def contestants_table(competitions):
    abouts = {one.name: one.about for competition in competitions for one in competition.all}
    return "\n".join(["| | |", "|---|---|", *(f"| {name} | {about} |" for name, about in abouts.items())]) + "\n"


def joined(raws):
    """Results of several runs, each data set from the last that has it: on one machine, with the same parameters."""
    first = raws[0]
    for other in raws[1:]:
        for part in ("machine", "parameters", "versions"):
            if other[part] != first[part]:
                raise SystemExit(f"these results do not go together: {part} is {first[part]} and {other[part]}")
    return {**raws[-1], "data": {name: data for raw in raws for name, data in raw["data"].items()}}


def write(raw, folder):
    data_sets = [[Competition(name, level, data) for level in data["levels"]] for name, data in raw["data"].items()]
    competitions = [one for levels in data_sets for one in levels]
    plots = folder / "plots"
    plots.mkdir(parents=True, exist_ok=True)
    for competition in competitions:
        curves = [plot.Curve(one.name, one.library, one.sweep.values()) for one in competition.measured]
        title = f"{competition.name}: {competition.shape['points']:,} points, {competition.level}"
        (plots / f"{competition.name}-{competition.level}.svg").write_text(plot.svg(title, curves))
    text = "\n".join(
        [
            "# Quiver's index compared with other libraries\n",
            "This report compares the vector index alone, without the server, with other libraries at equal recall. `make bench`",
            "generates it (`benches/libraries/`). All figures for a data set come from one run. See",
            "[Measurements](../docs/measurements.md#index-compared-with-other-libraries) for the limits of the comparison.\n",
            machine_table(raw),
            "## Targets\n",
            targets(data_sets),
            "## Method\n",
            method(raw),
            contestants_table(competitions),
            *map(section, data_sets),
        ]
    )
    (folder / "RESULTS.md").write_text(text)
    print(f"report: {folder / 'RESULTS.md'}")
