"""All kinds of steps, by area."""

from . import archive, cluster, indexes, operators, reads, schema, snapshots, tools, writes  # noqa: F401
