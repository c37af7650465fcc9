"""What later imports keep: tags, the size of passages, and the vectors of renamed directories."""

import json
import subprocess

import pytest

GUIDE = "# One\n\nFirst part.\n\n# Two\n\nSecond part.\n\n# Three\n\nThird part.\n"


def tag(importer, payload, key="source", value="docs/guide.md", **options):
    importer.call("POST", "/points/payload", {"payload": payload, "filter": {"must": {"key": key, "match": {"value": value}}}} | options)


def test_tags_survive_moved_changed_and_new_passages(importer):
    importer.write("docs/guide.md", GUIDE)
    importer.write("docs/other.md", "Other.")
    importer.run("docs")
    tag(importer, {"tenant": "ann"})
    tag(importer, {"rating": 5}, "text", "Second part.")
    importer.write("docs/guide.md", "Preface.\n\n" + GUIDE.replace("Third part", "Last part"))
    importer.write("docs/other.md", "Other.\n\n# More\n\nMore.")
    importer.run("docs")
    assert {text: tags for text, *tags in importer.values("text", "tenant", "rating")} == {
        **{text: ["ann", None] for text in ("Preface.", "First part.", "Last part.")},
        "Second part.": ["ann", 5],
        **{text: [None, None] for text in ("Other.", "More.")},
    }
    assert "0 points written, 0 updated" in importer.run("docs")


@pytest.mark.parametrize("flags", [[], ["--id", "n"]])
def test_a_removed_column_is_not_taken_for_a_tag(importer, flags):
    importer.run(importer.write("t.csv", "n,text,price,weight\n1,Kettle,30.1,2\n2,Toaster,20.5,2\n"), *flags)
    tag(importer, {"tenant": "ann"}, value="t.csv")
    importer.run(importer.write("t.csv", "n,text,price\n1,Kettle,\n2,Oven,20.5\n3,Mixer,1\n"), *flags)
    expected = [("Kettle", None, None, "ann"), ("Mixer", 1, None, "ann"), ("Oven", 20.5, None, "ann")]
    assert importer.values("text", "price", "weight", "tenant") == expected


def test_metadata_is_set_changed_and_kept(importer):
    importer.write("docs/guide.md", GUIDE)
    importer.run("docs", "--metadata", "tenant=ann", "--metadata", '{"year": 2024}')
    assert "0 points written, 3 updated" in importer.run("docs", "--metadata", "tenant=bob")
    assert "3 unchanged" in importer.run("docs", "--metadata", "tenant=bob") and "3 unchanged" in importer.run("docs")
    importer.write("docs/guide.md", "Preface.\n\n" + GUIDE)
    importer.run("docs")
    assert importer.values("tenant", "year") == [("bob", 2024)] * 4
    assert "sets the field `text` itself" in importer.run("docs", "--metadata", "text=x", code=2)


def test_each_shard_key_has_its_own_import(importer):
    def texts(key):
        return sorted(point["payload"]["text"] for point in importer.call("POST", "/points/scroll", {"shard_key": key})["points"])

    importer.write("docs/guide.md", GUIDE)
    for key in ("ann", "7"):
        assert "3 points written" in importer.run("docs", "--shard-key", key)
    importer.write("docs/guide.md", "\n# Two\n\nSecond part.\n")
    assert "0 points written, 1 updated, 0 unchanged, 2 removed" in importer.run("docs", "--shard-key", "ann")
    assert texts("ann") == ["Second part."] and len(texts(7)) == 3
    importer.name += "-plain"
    importer.run("docs")
    assert "no custom sharding" in importer.run("docs", "--shard-key", "ann", code=2)


def test_the_size_of_passages_is_remembered_for_each_path(importer):
    text = " ".join(f"Sentence number {number}." for number in range(40))
    importer.write("small/a.txt", text)
    importer.write("large/a.txt", text)
    importer.run("small", "--passage-chars", "300")
    importer.run("large")
    assert "0 points written, 0 updated, 4 unchanged, 0 removed" in importer.run("small", "large")
    importer.write("small/b.txt", text)
    assert "3 points written" in importer.run("small")
    assert "2 points written, 0 updated, 0 unchanged, 6 removed" in importer.run("small", "--passage-chars", "1000")


@pytest.mark.parametrize("others", [[], ["docs/index.txt"]])
def test_a_renamed_subdirectory_keeps_its_points_and_tags(importer, others):
    for path in ("docs/old/guide.md", *others):
        importer.write(path, GUIDE)
    importer.run("docs")
    tag(importer, {"tenant": "ann"}, value="docs/old/guide.md")
    ids = {point["id"] for point in importer.points()}
    (importer.folder / "docs/old").rename(importer.folder / "docs/new")
    assert "0 points written, 3 updated" in importer.run("docs") and {point["id"] for point in importer.points()} == ids
    assert "0 points written, 0 updated" in importer.run("docs")

    (importer.folder / "docs/new").rename(importer.folder / "docs/newer")
    importer.write("docs/newer/guide.md", GUIDE + "\n# Four\n\nFourth part.\n")
    assert "1 points written, 3 updated" in importer.run("docs")
    assert [tenant for source, tenant in importer.values("source", "tenant") if source not in others] == ["ann"] * 4


def test_another_document_from_the_same_template_gets_no_tags(importer):
    importer.write("docs/index.txt", "Index.")
    importer.write("docs/ann/guide.md", GUIDE)
    importer.run("docs")
    tag(importer, {"tenant": "ann"}, value="docs/ann/guide.md")
    (importer.folder / "docs/ann/guide.md").unlink()
    importer.write("docs/bob/guide.md", GUIDE.replace("Second", "Bob's"))
    importer.run("docs", "--prune")
    assert {point["payload"].get("tenant") for point in importer.points()} == {None}


def test_equal_files_do_not_swap_their_tags(importer):
    importer.write("docs/index.txt", "Index.")
    for tenant in ("ann", "bob"):
        importer.write(f"docs/{tenant}/guide.md", GUIDE)
    importer.run("docs")
    for tenant in ("ann", "bob"):
        tag(importer, {"tenant": tenant}, value=f"docs/{tenant}/guide.md")
        (importer.folder / "docs" / tenant).rename(importer.folder / "docs" / f"{tenant}2")
    importer.run("docs", "--prune")
    assert all((point["payload"].get("tenant") or "") in point["payload"]["source"] for point in importer.points())


def test_a_renamed_directory_keeps_the_size_of_its_passages(importer):
    importer.write("docs/small/a.txt", " ".join(f"Sentence number {number}." for number in range(40)))
    importer.run("docs", "--passage-chars", "300")
    for name in "bc":
        importer.write(f"docs/{name}.txt", name)
    importer.run("docs/b.txt", "docs/c.txt", "--passage-chars", "1000")
    (importer.folder / "docs/small").rename(importer.folder / "docs/tiny")
    assert "0 points written" in importer.run("docs")


def lines(*records):
    return "".join(json.dumps(record) + "\n" for record in records)


def found(importer):
    return [(point["id"], point["vector"], point["payload"]["text"], point["payload"].get("year")) for point in importer.points()]


HITS = [
    {"_index": "books", "_id": f"b{n}", "_source": {"content": f"Book {n}", "year": n, "at": [1.5, 2.5], "content_vector": [n, 0.5, 1]}}
    for n in (1, 2)
]
RECORDS = [{"id": f"b{n}", "values": [n, 0.5, 1], "metadata": {"text": f"Book {n}", "year": n}} for n in (1, 2)]


@pytest.mark.parametrize(
    ("path", "content", "flags"),
    [
        ("elasticdump.json", lines(*HITS), []),
        ("search.json", json.dumps({"took": 1, "hits": {"total": {"value": 2}, "hits": HITS}}, indent=1), []),
        ("named.jsonl", lines(*HITS), ["--text", "content", "--vector", "content_vector"]),
        ("records.jsonl", lines(*RECORDS), []),
        ("named-records.jsonl", lines(*RECORDS), ["--text", "text", "--vector", "values"]),
        ("as-in-parquet.jsonl", lines(*(one | {"metadata": json.dumps(one["metadata"]), "sparse_values": None} for one in RECORDS)), []),
        ("upsert.json", json.dumps({"vectors": RECORDS, "namespace": "n"}, indent=1), []),
        ("fetch.json", json.dumps({"vectors": {one["id"]: one for one in RECORDS}, "namespace": ""}, indent=1), []),
    ],
    ids=lambda value: value if isinstance(value, str) and "{" not in value else "",
)
def test_dumps_of_elasticsearch_and_pinecone(importer, path, content, flags):
    importer.run(importer.write(path, content), "--distance", "dot", *flags)
    assert found(importer) == [(f"b{n}", [n, 0.5, 1], f"Book {n}", n) for n in (1, 2)]
    assert not {"_source", "values", "metadata", "content_vector"} & importer.points()[0]["payload"].keys()


def test_sparse_values_and_several_vectors(importer):
    sparse = {"indices": [3], "values": [0.5]}
    importer.run(importer.write("p.jsonl", lines(RECORDS[0] | {"sparseValues": sparse})), "--distance", "dot")
    assert importer.points()[0]["vector"] == {"": [1, 0.5, 1], "sparse": sparse}
    importer.name += "-several"
    hits = [
        {"_id": "a", "_source": {"title_vector": [1, 2], "ml": {"predicted_value": [3, 4]}}},
        {"_id": "b", "_source": {"title_vector": [5, 6]}},
    ]
    importer.run(importer.write("e.jsonl", lines(*hits)), "--distance", "dot")
    expected = [{"title_vector": [1, 2], "ml.predicted_value": [3, 4]}, {"title_vector": [5, 6]}]
    assert [point["vector"] for point in importer.points()] == expected


def test_nested_paths(importer):
    row = {"key": {"n": 4}, "doc": {"dc.text": "Book", "emb": {"v": [1, 2]}, "year": 1}}
    importer.write("n.jsonl", lines(row))
    importer.run("n.jsonl", "--text", "doc.dc.text", "--vector", "doc.emb.v", "--id", "key.n", "--distance", "dot")
    assert found(importer) == [(4, [1, 2], "Book", None)] and importer.points()[0]["payload"]["doc"] == {"year": 1}


def test_a_migration_into_a_database_directory(importer):
    importer.run(importer.write("a.txt", "The kettle boils."))
    binary, database = importer.server.binary, ["--database", importer.folder / "db"]
    assert subprocess.run([binary, "migrate", "--from", importer.folder / "absent", *database]).returncode == 2
    assert not (importer.folder / "db").exists()
    subprocess.run([binary, "migrate", "--from", importer.server.url, "--collection", importer.name, *database], check=True)
    assert "kettle" in subprocess.check_output([binary, "search", importer.name, "kettle", *database], text=True)
