"""Writes cells.tar.xz, with the same cells from four programs. It needs openpyxl, XlsxWriter, LibreOffice and Gnumeric."""

import datetime
import importlib
import pathlib
import subprocess
import tarfile
import tempfile

ROWS = [
    ("date", datetime.date(2024, 2, 29), "dd.mm.yyyy"),
    ("stamp", datetime.datetime.fromisoformat("2024-02-29T13:05:07.250"), "yyyy-mm-dd hh:mm:ss.000"),
    ("time", datetime.time(13, 5), "hh:mm"),
    ("lap", datetime.time(0, 1, 2, 340_000), "mm:ss.00"),
    ("span", datetime.timedelta(hours=37.5), "[h]:mm"),
    ("share", 0.155, "0.0%"),
    ("long", 1234.56789012345, "0.00"),
    ("sum", "=0.1+0.2", "General"),
]


def write(folder: pathlib.Path) -> None:
    with importlib.import_module("xlsxwriter").Workbook(folder / "xlsxwriter.xlsx") as book:
        first, second = book.add_worksheet(), book.add_worksheet()
        for row, (name, value, shown) in enumerate(ROWS):
            first.write(row, 0, name)
            first.write(row, 1, value, book.add_format({"num_format": shown}))
        second.merge_range("A1:B2", "merged")
        second.write("C1", "right")
        book.define_name("Share", "=Sheet1!$B$6")
    importlib.import_module("openpyxl").load_workbook(folder / "xlsxwriter.xlsx").save(folder / "openpyxl.xlsx")
    subprocess.run(["ssconvert", "openpyxl.xlsx", "gnumeric.ods"], cwd=folder, check=True)
    for ending in ["xlsx", "ods"]:
        subprocess.run(["soffice", "--headless", "--convert-to", ending, "--outdir", "out", "openpyxl.xlsx"], cwd=folder, check=True)
        (folder / "out" / f"openpyxl.{ending}").rename(folder / f"libreoffice.{ending}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, tarfile.open(pathlib.Path(__file__).with_name("cells.tar.xz"), "w:xz") as archive:
        write(pathlib.Path(scratch))
        for path in sorted(pathlib.Path(scratch).glob("*.*")):
            archive.add(path, path.name)
