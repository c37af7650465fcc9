"""The types that Quiver adds to the Qdrant API."""

from pydantic import BaseModel, Field
from qdrant_client import models


class VersionedRecord(models.Record):
    version: int


class Bucket(BaseModel):
    """The number of values from `start` up to, but not including, `end`."""

    start: float = Field(alias="from")
    end: float = Field(alias="to")
    count: int


class Stats(BaseModel):
    """Statistics of a field's values. Datetimes are microseconds since 1970."""

    count: int
    min: int | float | None = None
    max: int | float | None = None
    mean: float | None = None
    histogram: list[Bucket] | None = None


class Highlight(BaseModel, extra="forbid"):
    """Asks for the part of a payload field that best matches `text`, which defaults to the text of the query."""

    field: str | None = None
    text: str | None = None
    max_chars: int | None = None


class Span(BaseModel):
    """A matching word, which is `fragment[start:end]`."""

    start: int
    end: int


class Fragment(BaseModel):
    """The part of a payload field that begins at `offset`."""

    fragment: str
    offset: int
    matches: list[Span]


class Hit(models.ScoredPoint):
    highlight: Fragment | None = None


class QueryResult(BaseModel):
    points: list[Hit]
    total: int | None = None
