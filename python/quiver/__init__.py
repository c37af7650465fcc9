"""Opens a directory as a Quiver database, and adds the requests that the Qdrant client cannot send."""

from ._adding import add_texts, add_texts_async
from ._clients import Address, address, connect, connect_async
from ._embedding import drop_vector, embed_texts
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
from ._searching import Passage, search_texts, search_texts_async

__all__ = [
    "Address",
    "Bucket",
    "ConditionFailed",
    "Fragment",
    "Highlight",
    "Hit",
    "Passage",
    "QueryResult",
    "QuiverError",
    "Span",
    "Stats",
    "VersionedRecord",
    "add_texts",
    "add_texts_async",
    "address",
    "connect",
    "connect_async",
    "copy_collection",
    "count_distinct",
    "drop_vector",
    "embed_texts",
    "fork_collection",
    "import_files",
    "offload",
    "query",
    "rename_collection",
    "retrieve_versioned",
    "search_texts",
    "search_texts_async",
    "set_expiry",
    "set_offload_after",
    "stats",
    "wake",
    "write_if",
]
