"""Runs `quiver import`, and makes small PDF files for it."""

import pathlib
import subprocess
from typing import Any

from quiver_server import Server
from rest_calls import call

Point = dict[str, Any]


class Importer:
    """Imports into one collection, from one folder."""

    def __init__(self, server: Server, name: str, folder: pathlib.Path) -> None:
        self.server, self.name, self.folder = server, name, folder

    def write(self, path: str, content: str | bytes) -> str:
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / path).write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def command(self, *arguments: str) -> list[str]:
        return [str(self.server.binary), "import", self.name, *arguments, "--url", self.server.url]

    def run(self, *arguments: str, code: int = 0) -> str:
        done = subprocess.run(self.command(*arguments), cwd=self.folder, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == code and "panicked" not in done.stderr, done.stdout + done.stderr
        return done.stdout + done.stderr

    def call(self, method: str, part: str, body: object = None) -> Any:
        return call(self.server, method, f"/collections/{self.name}{part}", body)

    def points(self) -> list[Point]:
        return self.call("POST", "/points/scroll", {"limit": 100_000, "with_vector": True})["points"]

    def values(self, *keys: str) -> list[tuple[Any, ...]]:
        return sorted(tuple(point["payload"].get(key) for key in keys) for point in self.points())

    def texts(self) -> list[str]:
        return [text for (text,) in self.values("text")]

    def check_variants(self, variants: dict[str, bytes], keys: list[str], want: list[tuple[Any, ...]], *flags: str) -> None:
        """Each of the files gives these values."""
        self.run(*(self.write(path, content) for path, content in variants.items()), *flags)
        found = self.values("source", *keys)
        for path in variants:
            assert [row[1:] for row in found if row[0] == path] == sorted(want), path


def pdf(*pages: str, annotations: str = "", catalog: str = "") -> bytes:
    """A document with these streams of operators. Each page has the given annotations."""
    kids = " ".join(f"{4 + 2 * number} 0 R" for number in range(len(pages)))
    objects = [f"<</Type/Catalog/Pages 2 0 R{catalog}>>", f"<</Type/Pages/Kids[{kids}]/Count {len(pages)}/MediaBox[0 0 600 800]>>"]
    objects.append("<</Type/Font/Subtype/Type1/BaseFont/Helvetica/Encoding/WinAnsiEncoding>>")
    for page in pages:
        content = f"{len(objects) + 2} 0 R"
        resources = f"<</Font<</F 3 0 R/Italic<</Type/Font/Subtype/Type1/BaseFont/Helvetica-Oblique>>>>/XObject<</Self {content}>>>>"
        objects.append(f"<</Type/Page/Parent 2 0 R/Resources{resources}/Annots[{annotations}]/Contents {content}>>")
        objects.append(f"<</Length {len(page)}>>\nstream\n{page}\nendstream")
    text, table = "%PDF-1.4\n", "0000000000 65535 f \n"
    for number, body in enumerate(objects, 1):
        table += f"{len(text):010} 00000 n \n"
        text += f"{number} 0 obj\n{body}\nendobj\n"
    size = len(objects) + 1
    return f"{text}xref\n0 {size}\n{table}trailer\n<</Size {size}/Root 1 0 R>>\nstartxref\n{len(text)}\n%%EOF\n".encode("cp1252")


def shown(text: str, font: str = "F") -> str:
    return f"BT /{font} 12 Tf 50 700 Td ({text}) Tj ET"
