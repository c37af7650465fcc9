"""The cost of a request grows no faster than the request and its response, and it does not multiply with the number of points."""

import itertools
import re
import statistics
import zlib

import data
import pytest
from cases import CASES
from inputs import READING
from meter import Cost

#: A cost may grow this many times as fast as the traffic. One that is quadratic grows ten times as fast.
TOLERANCE = 3
#: Differences below these amounts are noise.
NOISE = {"allocated": 8 << 10, "reads": 20, "peak": 8 << 20}
#: A larger request may make the server scan the points after it has tried the index. This is the allowed cost per point.
SCAN = {"allocated": 256, "reads": 2, "peak": 0}
#: A scan also allocates this much for each vector that it reads.
BYTES_PER_READ = 512
#: Costs that are known to grow too fast, by a regular expression for the names of their tests. A test that passes must leave this list.
FAULTS = {
    r"count_points\.must_not-.*-3": "To subtract from a set of up to 4,096 points, the bitmap library copies it and frees the old one.",
}


class TooCostly(AssertionError):
    pass


def pytest_generate_tests(metafunc):
    """The short form runs each case once, and its name decides on which transport and with how many shards."""
    runs = []
    for name, case in CASES.items():
        combinations = list(itertools.product(case.transports, [case.collection] if case.collection else data.SHARDS))
        if not metafunc.config.getoption("--long"):
            combinations = [combinations[zlib.crc32(name.encode()) % len(combinations)]]
        for transport, place in combinations:
            label = f"{name}-{transport}-{place}"
            marks = [
                pytest.mark.xfail(reason=reason, raises=TooCostly, strict=True)
                for pattern, reason in FAULTS.items()
                if re.fullmatch(pattern, label)
            ]
            runs.append(pytest.param(name, transport, place, id=label, marks=marks))
    metafunc.parametrize(("name", "transport", "place"), runs)


def allowed_growth(case, costs):
    """Returns by what factor the request and the response grow from the second size to the third."""
    _, middle, last = costs
    is_longer = last.sent - middle.sent >= case.sizes[2] - case.sizes[1]
    traffic = (last.sent + last.received) / (middle.sent + middle.received)
    # A short list is a small part of its request, so its length is the better measure.
    return max(traffic, case.sizes[2] / case.sizes[1] if is_longer or case.is_effort else 1)


def judge(case, rows):
    """Yields each cost as a multiple of what is expected, with a description. `rows` has the three costs for each number of points."""
    # The reads after a write are those of indexing, which runs in the background.
    for unit in ("allocated", "reads" if case.operation in READING else "peak"):
        for points, costs in zip(data.SIZES, rows, strict=False):
            first, middle, last = (getattr(cost, unit) for cost in costs)
            growth = allowed_growth(case, costs)
            added, scan = last - first, SCAN[unit] * points + (unit == "allocated") * BYTES_PER_READ * min(points, costs[-1].reads)
            expected = growth * (max(0, middle - first) + NOISE[unit]) + first
            yield (added - scan * (growth > TOLERANCE)) / expected, f"`{unit}` outgrows the request and the response, with {points} points"
        if len(rows) == 2:
            expected = max(1, rows[1][-1].received / rows[0][-1].received) * (getattr(rows[0][-1], unit) + NOISE[unit]) + first
            yield (added - scan) / expected, f"`{unit}` multiplies the input by the number of points"


def test_cost(request, meter, name, transport, place):
    case = CASES[name]
    data.RNG.seed(name)
    collections = [case.collection] if case.collection else [f"points-{size}-{place}" for size in data.SIZES]

    def measure(times):
        def median(collection, n):
            costs = [meter.measure(transport, case.operation, collection, case.body(n)) for _ in range(times)]
            return Cost(*map(statistics.median_low, zip(*costs, strict=True)))

        return [[median(collection, n) for n in case.sizes] for collection in collections]

    # One request can be an outlier, so a fault needs the median of three.
    if request.node.get_closest_marker("xfail") or max(judge(case, rows := measure(1)))[0] > TOLERANCE:
        rows = measure(3)
    for collection, costs in zip(collections, rows, strict=True):
        print(*(f"{collection}, n = {n}: {cost}" for n, cost in zip(case.sizes, costs, strict=True)), sep="\n")
    excess, description = max(judge(case, rows))
    print(f"The largest cost is {excess:.1f} times the expected one.")
    if excess > TOLERANCE:
        raise TooCostly(description)
