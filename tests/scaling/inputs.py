"""Lists the inputs of all requests, and finds out which of them a request makes larger.

An input is a name and a kind. The name is `Schema.field`, with `[]` for the items of a list or a map. The kinds are `list`, `map`,
`string` and `number`, `depth` for a field that can contain itself, and `size` for a field whose schema has a list or a map in it.
"""

import collections
import json

from quiver_server import REPOSITORY

OPENAPI = json.loads((REPOSITORY / "docs/openapi.json").read_text())
#: The method, the path and the schema of the body, by operation.
OPERATIONS = {
    operation["operationId"]: (method.upper(), path, content["schema"])
    for path, operations in OPENAPI["paths"].items()
    for method, operation in operations.items()
    for content in operation.get("requestBody", {}).get("content", {}).values()
}
READING = {one["operationId"] for path in OPENAPI["paths"].values() for one in path.values() if one["x-quiver-need"] == "ReadPoints"}
KINDS = {"array": "list", "object": "map", "string": "string", "integer": "number", "number": "number"}
TYPES = {list: "list", dict: "map", str: "string", int: "number", float: "number"}
#: OpenAPI does not describe the values of a payload.
JSON = {"$ref": "Json"}
ANY = {"anyOf": [{"type": ["string", "number"]}, {"type": "array", "items": JSON}, {"type": "object", "additionalProperties": JSON}]}


def forms(schema):
    """Yields the kind and the schema of each form that a value can have. Booleans and enumerations cannot grow."""
    schema = JSON if schema is True else schema or {}
    for one in schema.get("anyOf", []) + schema.get("oneOf", []) + schema.get("allOf", []):
        yield from forms(one)
    if "$ref" in schema:
        yield "reference", schema["$ref"].rpartition("/")[2]
    if "properties" in schema:
        yield "fields", schema["properties"]
    elif "enum" not in schema and "const" not in schema:
        types = schema.get("type", [])
        for kind in filter(None, map(KINDS.get, [types] if isinstance(types, str) else types)):
            yield kind, schema.get("items", schema.get("additionalProperties", True))


def parts(name, schema):
    """Yields the name and the form of everything in a schema, without following references."""
    for kind, inner in forms(schema):
        yield name, kind, inner
        if kind == "fields":
            for key, field in inner.items():
                yield from parts(f"{name}.{key}", field)
        elif kind in ("list", "map"):
            yield from parts(f"{name}[]", inner)


def weight(value):
    """Returns the number of values and characters in a JSON value."""
    if isinstance(value, dict | list):
        return 1 + sum(map(weight, value.values() if isinstance(value, dict) else value))
    return len(value) if isinstance(value, str) else 1


class Interface:
    """The requests of one transport, as JSON schemas: `schemas` by their names, and `requests` by their operations."""

    def __init__(self, schemas, requests):
        self.schemas, self.requests = schemas | {"Json": ANY}, requests

    def reachable(self, name, schema):
        """Returns the parts of a schema and of all schemas that it refers to, and the names of those."""
        found, names = list(parts(name, schema)), set()
        for _, kind, inner in found:
            if kind == "reference" and inner not in names:
                names.add(inner)
                found += parts(inner, self.schemas[inner])
        return found, names

    def inputs(self):
        inside = {name: self.reachable(name, schema) for name, schema in self.schemas.items()}
        found = set()
        for operation, schema in self.requests.items():
            for name, kind, inner in self.reachable(operation, schema)[0]:
                if kind in KINDS.values():
                    found.add((name, kind))
                elif kind != "reference" or "." not in name and "[" not in name:
                    continue
                elif (field := name.removesuffix("[]")).partition(".")[0] in inside[inner][1]:
                    found.add((field, "depth"))
                elif field == name and any(part[1] in ("list", "map") for part in inside[inner][0]):
                    found.add((name, "size"))
        return found

    def sizes(self, operation, body):
        """Returns the largest value of each input in a request."""
        largest = collections.Counter()

        def visit(name, schema, value, above):
            for kind, inner in forms(schema):
                if kind == "reference":
                    field = name.removesuffix("[]")
                    largest[field, "depth"] = max(largest[field, "depth"], above.count(field) + 1)
                    largest[name, "size"] = max(largest[name, "size"], weight(value))
                    visit(inner, self.schemas[inner], value, (*above, field))
                elif kind == "fields" and isinstance(value, dict) and value.keys() - {"type"} <= inner.keys():
                    for key in value.keys() & inner.keys():
                        visit(f"{name}.{key}", inner[key], value[key], above)
                elif kind == TYPES.get(type(value)):
                    largest[name, kind] = max(largest[name, kind], abs(value) if kind == "number" else len(value))
                    for one in value if kind == "list" else value.values() if kind == "map" else ():
                        visit(f"{name}[]", inner, one, above)

        visit(operation, self.requests[operation], body, ())
        return largest

    def grown(self, operation, small, large):
        """Returns the inputs that are several times as large in the second request."""
        before, after = self.sizes(operation, small), self.sizes(operation, large)
        return {key for key, size in before.items() if 0 < 4 * size <= after[key]}


REST = Interface(OPENAPI["components"]["schemas"], {name: schema for name, (_, _, schema) in OPERATIONS.items()})
