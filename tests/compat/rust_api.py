"""Describes everything that has a path in the crate `quiver`, as a set of lines.

`public-api` writes the signatures. It cannot follow a re-export into another crate, so this module first merges the JSON files of
all crates into one. A type can therefore move between crates without changing its description.
"""

import json
import re
import subprocess
import tempfile

ID_KEYS = {"id", "root", "items", "impls", "fields", "variants", "tuple", "implementations"}


def renumbered(value, new_id, key=None):
    if isinstance(value, dict):
        return {key: renumbered(member, new_id, key) for key, member in value.items()}
    if isinstance(value, list):
        return [renumbered(member, new_id, key) for member in value]
    return new_id(value) if key in ID_KEYS and type(value) is int else value


def is_promised(item):
    """Blanket implementations follow from the others. Of the automatic traits, callers depend on `Send` and `Sync`."""
    impl = item["inner"].get("impl")
    if impl is None:
        return True
    if impl["is_synthetic"]:
        return not impl["is_negative"] and impl["trait"]["path"] in ("Send", "Sync")
    return impl["blanket_impl"] is None


def merged(directory):
    ids, index, paths = {}, {}, {}
    # The last crate is `quiver` itself.
    for file in sorted(directory.glob("quiver*.json"), reverse=True):
        crate = json.loads(file.read_text())

        def new_id(old, crate=crate, file=file):
            summary = crate["paths"].get(str(old))
            return ids.setdefault((summary["kind"], *summary["path"]) if summary else (file, old), len(ids))

        for old, item in crate["index"].items():
            if item["crate_id"] == 0 and is_promised(item):
                index[new_id(int(old))] = renumbered(item | {"links": {}, "docs": None, "attrs": non_exhaustive(item)}, new_id)
        for old, summary in crate["paths"].items():
            # The private modules in which a type is defined are not part of any API.
            owner, name = summary["path"][0], summary["path"][-1]
            is_known = owner.startswith("quiver") or owner in ("std", "core", "alloc")
            paths[new_id(int(old))] = summary | {"path": [name] if is_known else [owner, name]}
    for item in index.values():
        impl = item["inner"].get("impl")
        if impl and impl["trait"]:
            # The trait determines the methods.
            impl["items"] = [member for member in impl["items"] if member in index and "assoc_type" in index[member]["inner"]]
    return crate | {"root": new_id(crate["root"]), "index": index, "paths": paths}


def non_exhaustive(item):
    return [attribute for attribute in item["attrs"] if attribute == "non_exhaustive"]


def exported(index, module, path):
    """Yields the path and the item of everything in a module and its submodules."""
    for item in filter(None, map(index.get, module["inner"]["module"]["items"])):
        own_path = f"{path}::{item['name']}"
        if use := item["inner"].get("use"):
            item, own_path = index.get(use["id"]), path if use["is_glob"] else f"{path}::{use['name']}"
        if item:
            yield own_path, item
            if "module" in item["inner"]:
                yield from exported(index, item, own_path)


def closed_lists(index, path, item):
    """Yields the members that a caller may list in full, in a literal, a `match` or an `impl`. No member can be added to these."""
    ((kind, inner),) = item["inner"].items()
    members = None
    if kind == "enum":
        members = inner["variants"]
        for variant in map(index.get, members):
            yield from closed_lists(index, f"{path}::{variant['name']}", variant)
        if inner["has_stripped_variants"]:
            members = None
    elif kind in ("struct", "variant") and isinstance(inner["kind"], dict):
        (fields,) = inner["kind"].values()
        if isinstance(fields, dict) and not fields["has_stripped_fields"]:
            members = fields["fields"]
        elif kind == "struct" and isinstance(fields, list) and None not in fields:
            members = fields
    elif kind == "struct":
        members = []
    elif kind == "trait":
        members = [member for member in inner["items"] if not index[member]["inner"].get("function", {}).get("has_body")]
        if inner["is_dyn_compatible"]:
            yield f"dyn {path}"
    if members is not None and not non_exhaustive(item):
        yield f"exhaustive {kind} {path} {{{', '.join(sorted(index[member]['name'] for member in members))}}}"


def deprecated_paths(crate):
    """Returns the paths of the deprecated modules and of the items in them, without methods and fields."""
    items = dict(exported(crate["index"], crate["index"][crate["root"]], "quiver"))
    return {path.removeprefix("quiver::") for path in items if items["::".join(path.split("::")[:2])]["deprecation"]}


def describe(crate, public_api):
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(json.dumps(crate))
        file.flush()
        lines = set(subprocess.check_output([public_api, file.name], text=True).splitlines())
    items = sorted(exported(crate["index"], crate["index"][crate["root"]], "quiver"), key=lambda pair: (pair[0].count("::"), pair[0]))
    # A type with several paths is described under the shortest one.
    shortest, aliases = {}, {}
    for path, item in items:
        lines.update(closed_lists(crate["index"], path, item))
        if shortest.setdefault(item["id"], path) != path:
            aliases[path] = shortest[item["id"]]
    lines = {re.sub(r"\bquiver(::[a-z]\w*)*::[A-Z]\w*", lambda path: aliases.get(path[0], path[0]), line) for line in lines}
    # `Infallible` is another name for `!`.
    lines = {re.sub(r"= never$", "= Infallible", line) for line in lines}
    lines.update(f"{alias} is {path}" for alias, path in aliases.items())
    return {re.sub(r"\bquiver::|^pub ", "", line) for line in lines if "StructuralPartialEq" not in line}
