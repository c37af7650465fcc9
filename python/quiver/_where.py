"""Translates conditions such as `{"year": {"$gte": 1850}}` into filters."""

import datetime
import re
from collections.abc import Mapping, Set
from typing import Any

Where = Mapping[str, Any]
Condition = dict[str, Any]

BOUNDS = ("$gt", "$gte", "$lt", "$lte")
OPERATORS = ("$eq", "$ne", "$in", "$nin", *BOUNDS)
PATH = re.compile(r'[\w.\[\]-]+|.*".*')
DOTTED = re.compile(r'[^."\[\]]+(\.[^."\[\]]+)+')
EXACT_FLOAT_MAX = 1 << 53


def translate(where: Where, indexed: Set[str] = frozenset()) -> Condition:
    """`indexed` has the fields with a payload index."""
    if not isinstance(where, Mapping):
        raise TypeError("`where` takes a dictionary such as {'year': 1815}. Pass a `models.Filter` as `filter`.")
    return {"must": [condition(key, value, indexed) for key, value in where.items()]}


def has_dots(where: Where) -> bool:
    """Returns whether valid conditions have a key whose translation depends on the payload indexes."""
    return any(any(map(has_dots, value)) if key in ("$and", "$or") else DOTTED.fullmatch(key) for key, value in where.items())


def paths_of(key: str, indexed: Set[str]) -> list[str]:
    """`dc.title` is a nested field or a key with a dot. If only one of them has an index, testing the other would read every payload."""
    paths = [key if PATH.fullmatch(key) else f'"{key}"']
    if PATH.fullmatch(key) and DOTTED.fullmatch(key):
        paths.append(f'"{key}"')
    return [path for path in paths if path in indexed] or paths


def condition(key: str, value: Any, indexed: Set[str]) -> Condition:
    if key in ("$and", "$or"):
        if not isinstance(value, list | tuple) or not value:
            raise ValueError(f"`{key}` takes a list of at least one dictionary.")
        return {"must" if key == "$and" else "should": [translate(one, indexed) for one in value]}
    if not isinstance(key, str) or key.startswith("$"):
        raise ValueError(f"`{key}` is not a field, `$and` or `$or`.")
    paths = paths_of(key, indexed)
    if not isinstance(value, Mapping):
        return equals(paths, value)
    if not value or not value.keys() <= set(OPERATORS):
        raise ValueError(f"The condition on `{key}` must use {', '.join(OPERATORS)}. Write a nested field as `{key}.name`.")
    tests = [compare(paths, operator, operand) for operator, operand in value.items() if operator not in BOUNDS]
    # With all bounds in one condition, the same element of a list has to satisfy them.
    if bounds := {operator[1:]: bound(paths[0], value[operator]) for operator in BOUNDS if operator in value}:
        tests.append(at_any(paths, {"range": bounds}))
    return {"must": tests}


def at_any(paths: list[str], test: Condition) -> Condition:
    conditions = [{"key": path} | test for path in paths]
    return conditions[0] if len(conditions) == 1 else {"should": conditions}


def compare(paths: list[str], operator: str, operand: Any) -> Condition:
    test = equals(paths, operand) if operator in ("$eq", "$ne") else is_among(paths, operand)
    return {"must_not": [test]} if operator in ("$ne", "$nin") else test


def equals(paths: list[str], value: Any) -> Condition:
    value, path = plain(value), paths[0]
    if value is None:
        return {"must": [{"is_empty": {"key": one}} for one in paths]}
    if isinstance(value, str | bool) or (isinstance(value, int) and abs(value) >= EXACT_FLOAT_MAX):
        return at_any(paths, {"match": {"value": value}})
    if isinstance(value, int | float | datetime.date):
        # Unlike a match, a range treats 10 and 10.0 as equal.
        return at_any(paths, {"range": {"gte": bound(path, value), "lte": bound(path, value)}})
    raise ValueError(f"The value for `{path}` must be a string, a number, a boolean, a date or None. For several values, use `$in`.")


def is_among(paths: list[str], values: Any) -> Condition:
    if not isinstance(values := plain(values), list | tuple | set | frozenset):
        raise ValueError(f"`$in` and `$nin` take a list of values for `{paths[0]}`.")
    values = [plain(value) for value in values]
    if any(all(type(value) is kind for value in values) for kind in (str, int)):
        return at_any(paths, {"match": {"any": values}})
    return {"should": [equals(paths, value) for value in values]}


def bound(path: str, value: Any) -> Any:
    if isinstance(value := plain(value), datetime.date):
        return value.isoformat()
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise ValueError(f"A bound for `{path}` must be a number or a date.")
    return value


def plain(value: Any) -> Any:
    """Converts the numbers and arrays of NumPy and pandas."""
    return value.tolist() if hasattr(value, "tolist") else value
