"""Opens a directory as a Quiver database, and adds the requests that the Qdrant client cannot send."""

from ._clients import Address, address, connect, connect_async
from ._errors import ConditionFailed, QuiverError
from ._importing import import_files
from ._models import Bucket, Fragment, Highlight, Hit, QueryResult, Span, Stats, VersionedRecord
from ._requests import (
    copy_collection,
    count_distinct,
    fork_collection,
    offload,
    query,
    rename_collection,
    retrieve_versioned,
    set_expiry,
    set_offload_after,
    stats,
    wake,
    write_if,
)

__all__ = [
    "Address",
    "Bucket",
    "ConditionFailed",
    "Fragment",
    "Highlight",
    "Hit",
    "QueryResult",
    "QuiverError",
    "Span",
    "Stats",
    "VersionedRecord",
    "address",
    "connect",
    "connect_async",
    "copy_collection",
    "count_distinct",
    "fork_collection",
    "import_files",
    "offload",
    "query",
    "rename_collection",
    "retrieve_versioned",
    "set_expiry",
    "set_offload_after",
    "stats",
    "wake",
    "write_if",
]
