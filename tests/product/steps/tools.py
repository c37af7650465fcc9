"""The commands `export`, `import`, `embed` and `migrate`."""

import json

from checks import assert_equal, compare, read_aliases, read_points, read_schema
from client import API_KEY, Client
from dice import NAMES, WORDS
from model import assume, matches
from step import Step

from .archive import Carry


class ExportAndImport(Carry):
    ways, role, goes_with = ("jsonl", "jsonl.gz", "parquet"), "sequence", ("drop",)

    def draw(self, dice, model):
        self.name, self.to, self.label = dice.name(model), dice.choice(NAMES), dice.label()
        self.filter = dice.maybe_filter(0.3)

    def apply(self, model):
        assume(model.is_free(self.to) and len(model.resolve(self.name)) == 1)
        copy = model.collections[self.to] = model.get(self.name).copy(self.label)
        copy.points = {at: point for at, point in copy.points.items() if matches(self.filter, at[1], point)}
        # The export of one tenant must not name the others.
        if self.filter and copy.is_custom:
            copy.keys = {key for key, _ in copy.points}

    def run(self, client, stage, model):
        file = stage.directory() / f"points.{self.via}"
        client.command("export", self.name, file, *(["--filter", json.dumps(self.filter)] if self.filter else []))
        client.command("import", self.to, file)


class EditExport(Step):
    """Exports a collection, changes every payload in the file, and imports it into the same collection."""

    ways, role = ("command",), "sequence"

    def draw(self, dice, model):
        self.name, self.n, self.flags = dice.collection(model), dice.randrange(4), dice.choice([[], ["--no-vectors"]])

    def edited(self, point):
        return point | {"payload": (point.get("payload") or {}) | {"n": self.n}}

    def apply(self, model):
        collection = model.existing(self.name)
        # Each row may be a write of its own.
        assume(0 < len(collection.points) <= 100)
        collection.points = {at: self.edited(point) for at, point in collection.points.items()}

    def run(self, client, stage, model):
        file = stage.directory() / "points.jsonl"
        client.command("export", self.name, file, *self.flags)
        file.write_text("".join(json.dumps(self.edited(json.loads(line))) + "\n" for line in file.read_text().splitlines()))
        client.command("import", self.name, file)


class Embed(Step):
    """Adds a search by words, and changes its language, which replaces the vector. Then it removes what that has added."""

    ways, role, weight = ("command",), "sequence", 0.5

    def draw(self, dice, model):
        self.name, self.word, self.switch_later = dice.name(model), dice.choice(WORDS), dice.chance(0.5)
        self.label = dice.label()

    def apply(self, model):
        assume(not model.is_free(self.name) and len(model.resolve(self.name)) == 1)
        assume(any("text" in point["payload"] for point in model.get(self.name).points.values()))
        model.get(self.name).added["words"] = self.label

    def run(self, client, stage, model):
        collection, (name,) = model.get(self.name), model.resolve(self.name)

        def embed(language, *flags):
            client.command("embed", self.name, "--model", "bm25", "--text", "text", "--restart-ttl", "--language", language, *flags)

        def check(using=None):
            for key in collection.keys:
                body = {"query": {"text": self.word}, "using": using, "shard_key": key, "limit": 5000}
                found = {hit["id"] for hit in client.call("POST", f"/collections/{name}/points/query", body)["points"]}
                texts = {at[1]: point["payload"].get("text", "") for at, point in collection.points_of(key).items()}
                assert_equal("points with a word", found, {at for at, text in texts.items() if self.word in text.split()})

        embed("english")
        if self.switch_later:
            embed("none", "--no-switch")
            check()
        embed("none")
        check()
        client.command("embed", self.name, "--drop", "words")
        check("words")
        client.call("DELETE", f"/collections/{name}/vectors/words_2?wait=true")
        added = ["inference_models", "inference_options", "inference_standby", "import"]
        client.call("PATCH", f"/collections/{name}", {"metadata": dict.fromkeys(added)})


class Migrate(Carry):
    """Migrates everything to another server, which may still have the result of an earlier migration."""

    ways, goes_with = ("command",), ("set_alias",)

    def apply(self, model):
        assume(model.collections)

    def run(self, client, stage, model):
        target = Client(stage.other_server)
        # A migration neither deletes collections and aliases, nor changes the settings of a collection that exists.
        for name in target.rest.collections():
            found, source = read_schema(target, name), model.collections.get(name)
            if not source or (found.settings, found.is_custom) != (source.settings, source.is_custom):
                target.rest.drop(name)
        for alias in read_aliases(target).keys() - model.aliases.keys():
            target.rest.change_aliases([{"delete_alias": {"alias_name": alias}}])
        target.command("migrate", "--from", client.node.url, "--from-api-key", API_KEY, "--overwrite")
        compare([target.node], model)


class ImportDirectory(Step):
    """Imports a directory several times while its files come and go. A subdirectory that has lost all files may be unmounted.

    The first file of each subdirectory needs a converter.
    """

    ways, weight = ("command",), 0.5

    def draw(self, dice, model):
        self.rounds = []
        for number in range(3):
            # Every file that appears is beside the same first file, so it cannot be taken for a marker in a mount point.
            names = ["0.doc", "1.txt", "2.txt"]
            files = [f"{folder}/{name}" for folder in dice.some(["one", "two"], 2) for name in names[: dice.randint(1, 3)]]
            flag = dice.choice([None, None, "--prune", "--keep"])
            self.rounds.append({"files": ["index.txt", *files], "flag": flag, "cold": number > 0 and dice.chance(0.5)})

    def run(self, client, stage, model):
        root, expected = stage.directory(), set()
        for one in self.rounds:
            for file in root.rglob("*.*"):
                file.unlink()
            for file in one["files"]:
                (root / file).parent.mkdir(exist_ok=True)
                (root / file).write_text(file)
            if one["cold"]:
                client.call("POST", "/collections/files/offload", {})
            client.command("import", "files", root, "--convert", "doc=cat {input}", *filter(None, [one["flag"]]))
            unmounted = {file for file in expected if not any((root / file).parent.iterdir())}
            expected = set(one["files"]) | {None: unmounted, "--prune": set(), "--keep": expected}[one["flag"]]
            found = [point["payload"]["text"] for point in read_points(client, "files", [None]).values()]
            assert_equal("imported files", sorted(found), sorted(expected))
        client.rest.drop("files")
