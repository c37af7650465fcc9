"""Compares the recall that the server estimates with the true one, and shows the `ef` that it chooses for a recall target."""

from harness import cli, datasets
from harness.report import show
from harness.servers import Node

SAMPLE, TARGET = 0.01, 0.98


def main() -> None:
    parser = cli.Parser(__doc__)
    parser.data("glove")
    parser.number("--seconds", 300, "how long the server samples searches")
    arguments = parser.parse_args()
    data = datasets.prepare(arguments.data, arguments.points)
    with Node() as node:

        def search(seconds: int) -> float:
            """Returns the true recall, which `quiver bench` measures before its timed searches."""
            return float(node.bench("search", *data.search_flags(), "--in-flight", 8, "--seconds", seconds)["cells"][0]["recall"])

        node.bench("load", *data.load_flags())
        node.settings["STORAGE__PERFORMANCE__RECALL_SAMPLE"] = SAMPLE
        node.restart("term")
        show({"true recall": search(arguments.seconds)} | node.metrics("quiver_recall|quiver_measured_recall_count"))
        node.settings["STORAGE__PERFORMANCE__RECALL_TARGET"] = TARGET
        node.restart("term")
        search(arguments.seconds)
        show({f"true recall with a target of {TARGET}": search(1)} | node.metrics("quiver_search_ef"))


if __name__ == "__main__":
    main()
