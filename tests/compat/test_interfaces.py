"""Every line that describes a released interface must still describe the current one. Run these tests with scripts/compat."""

import difflib
import inspect
import json
import os
import pathlib
import re
import sys

import pytest
import rust_api

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT / "python"))


def released(name):
    return set((HERE / name).read_text().splitlines())


def check(name, current, unpromised=frozenset()):
    lost = sorted(released(name) - current)
    added = current - released(name)
    changes = [f"- {line}" + "".join(f"\n+ {now}" for now in difflib.get_close_matches(line, added, 1)) for line in lost]
    if changes:
        pytest.fail(f"These lines of {name} no longer hold. CONTRIBUTING.md says how to keep them.\n" + "\n".join(changes), pytrace=False)
    if os.environ.get("UPDATE_EXPECT"):
        (HERE / name).write_text("".join(f"{line}\n" for line in sorted(current - (added & unpromised))))


@pytest.fixture(scope="module")
def crate():
    return rust_api.merged(pathlib.Path(os.environ["RUSTDOC_JSON"]))


@pytest.fixture(scope="module")
def rust(crate):
    return rust_api.describe(crate, os.environ["PUBLIC_API"])


def paths_in(text):
    return set(re.findall(r"\w+(?:::\w+)*", text))


def test_new_rust_types_are_non_exhaustive(rust):
    def exhaustive(lines):
        return {line.split()[2] for line in lines if line.startswith(("exhaustive struct", "exhaustive enum"))}

    assert exhaustive(rust) - exhaustive(released("rust.txt")) == set()


def test_the_deprecated_modules_export_nothing_new(crate):
    deprecated = rust_api.deprecated_paths(crate)
    assert "shard::Shard" in deprecated
    assert deprecated - paths_in((HERE / "rust.txt").read_text()) == set()


def test_the_released_rust_api_is_kept(crate, rust):
    # The server may add methods to the types of the deprecated modules. A release does not record them, so they are never promised.
    modules = tuple(f"{path}::" for path in rust_api.deprecated_paths(crate) if "::" not in path)
    unpromised = {line for line in rust if any(path.startswith(modules) for path in paths_in(line))}
    check("rust.txt", rust, unpromised)


def python_lines(path, value):
    yield path
    if inspect.isclass(value):
        yield from (f"{path} is a {base.__name__}" for base in value.__mro__[1:-1])
        yield from (f"{path}.{field}" for field in inspect.get_annotations(value) if not field.startswith("_"))
        for name, member in vars(value).items():
            if name in ("__init__", "__new__") or not name.startswith("_"):
                yield from python_lines(f"{path}.{name}", inspect.unwrap(member))
    elif inspect.isfunction(value):
        yield f"{path} is {'asynchronous' if inspect.iscoroutinefunction(value) else 'synchronous'}"
        required = []
        for position, parameter in enumerate(inspect.signature(value).parameters.values()):
            if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
                yield f"{path} takes {parameter.kind.description} arguments"
                continue
            if parameter.kind != parameter.KEYWORD_ONLY:
                yield f"{path} takes {parameter.name} at position {position}"
            if parameter.default is parameter.empty:
                required.append(parameter.name)
            else:
                yield f"{path} takes {parameter.name}={parameter.default!r}"
        yield f"{path} requires ({', '.join(required)})"


def test_the_released_python_api_is_kept():
    import quiver.pytest_plugin

    lines = {line for name in quiver.__all__ for line in python_lines(f"quiver.{name}", getattr(quiver, name))}
    check("python.txt", lines | {f"fixture {name}" for name in vars(quiver.pytest_plugin) if name.startswith("quiver_")})


def chart_lines(path, schema, definitions):
    if isinstance(schema, bool):
        if schema:
            yield path
        return
    if "$ref" in schema:
        schema = definitions[schema["$ref"].rsplit("/", 1)[1]]
    yield path
    types = schema.get("type", [])
    yield from (f"{path}: {name}" for name in ([types] if isinstance(types, str) else types))
    yield from (f"{path} = {json.dumps(value)}" for value in schema.get("enum", []))
    children = [(f"{path}.{name}", child) for name, child in schema.get("properties", {}).items()]
    children += [(path, child) for child in schema.get("anyOf", [])]
    children += [(f"{path}[]", schema.get("items", False)), (f"{path}.*", schema.get("additionalProperties", "object" in types))]
    for child_path, child in children:
        yield from chart_lines(child_path, child, definitions)


def test_the_released_chart_values_are_kept():
    """tests/chart checks that each value of the schema has an effect."""
    schema = json.loads((ROOT / "helm/quiver/values.schema.json").read_text())
    check("chart.txt", set(chart_lines("values", schema, schema["definitions"])))
