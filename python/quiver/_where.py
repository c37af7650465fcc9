"""Translates conditions such as `{"year": {"$gte": 1850}}` into filters."""

import datetime
import re
from collections.abc import Mapping
from typing import Any

Where = Mapping[str, Any]
Condition = dict[str, Any]

BOUNDS = ("$gt", "$gte", "$lt", "$lte")
OPERATORS = ("$eq", "$ne", "$in", "$nin", *BOUNDS)
PATH = re.compile(r'[\w.\[\]-]+|.*".*')
EXACT_FLOAT_MAX = 1 << 53


def translate(where: Where) -> Condition:
    if not isinstance(where, Mapping):
        raise TypeError("`where` takes a dictionary such as {'year': 1815}. Pass a `models.Filter` as `filter`.")
    return {"must": [condition(key, value) for key, value in where.items()]}


def condition(key: str, value: Any) -> Condition:
    if key in ("$and", "$or"):
        if not isinstance(value, list | tuple) or not value:
            raise ValueError(f"`{key}` takes a list of at least one dictionary.")
        return {"must" if key == "$and" else "should": [translate(one) for one in value]}
    if not isinstance(key, str) or key.startswith("$"):
        raise ValueError(f"`{key}` is not a field, `$and` or `$or`.")
    path = key if PATH.fullmatch(key) else f'"{key}"'
    if not isinstance(value, Mapping):
        return equals(path, value)
    if not value or not value.keys() <= set(OPERATORS):
        raise ValueError(f"The condition on `{key}` must use {', '.join(OPERATORS)}. Write a nested field as `{key}.name`.")
    tests = [compare(path, operator, operand) for operator, operand in value.items() if operator not in BOUNDS]
    # With all bounds in one condition, the same element of a list has to satisfy them.
    if bounds := {operator[1:]: bound(path, value[operator]) for operator in BOUNDS if operator in value}:
        tests.append({"key": path, "range": bounds})
    return {"must": tests}


def compare(path: str, operator: str, operand: Any) -> Condition:
    test = equals(path, operand) if operator in ("$eq", "$ne") else is_among(path, operand)
    return {"must_not": [test]} if operator in ("$ne", "$nin") else test


def equals(path: str, value: Any) -> Condition:
    value = plain(value)
    if value is None:
        return {"is_empty": {"key": path}}
    if isinstance(value, str | bool) or (isinstance(value, int) and abs(value) >= EXACT_FLOAT_MAX):
        return {"key": path, "match": {"value": value}}
    if isinstance(value, int | float | datetime.date):
        # Unlike a match, a range treats 10 and 10.0 as equal.
        return {"key": path, "range": {"gte": bound(path, value), "lte": bound(path, value)}}
    raise ValueError(f"The value for `{path}` must be a string, a number, a boolean, a date or None. For several values, use `$in`.")


def is_among(path: str, values: Any) -> Condition:
    if not isinstance(values := plain(values), list | tuple | set | frozenset):
        raise ValueError(f"`$in` and `$nin` take a list of values for `{path}`.")
    values = [plain(value) for value in values]
    if any(all(type(value) is kind for value in values) for kind in (str, int)):
        return {"key": path, "match": {"any": values}}
    return {"should": [equals(path, value) for value in values]}


def bound(path: str, value: Any) -> Any:
    if isinstance(value := plain(value), datetime.date):
        return value.isoformat()
    if isinstance(value, bool) or not isinstance(value, int | float | str):
        raise ValueError(f"A bound for `{path}` must be a number or a date.")
    return value


def plain(value: Any) -> Any:
    """Converts the numbers and arrays of NumPy and pandas."""
    return value.tolist() if hasattr(value, "tolist") else value
