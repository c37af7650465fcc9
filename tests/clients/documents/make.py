#!/usr/bin/env python3
"""Lets other programs write the same documents in each format, into office.tar.xz.

It was run with pandoc 2.17, LibreOffice 7.4, and pandas with XlsxWriter and odfpy. The other files here were written for the tests.
"""

import datetime
import pathlib
import subprocess
import tarfile
import tempfile

import pandas as pd

TEXT = """# Kettle

Grüße aus Köln, Москва and 東京 🙂: 10^3^ cells in 1½ cups.[^1]

[^1]: Measured on Tuesday.

# Prices

| Item | 2023 | 2024 |
|---|---|---|
| Kettle | | 40 |
| Lamp | 15 | |
"""


def write_workbook(path):
    with pd.ExcelWriter(path, engine="xlsxwriter" if path.suffix == ".xlsx" else "odf") as book:
        products = {"sku": [7], "description": ["A red kettle"], "price": [12.5], "since": [datetime.date(2024, 2, 1)]}
        pd.DataFrame(products).to_excel(book, sheet_name="Products", index=False, startrow=1)
        pd.DataFrame({"Item": ["Kettle", "Lamp"], 2023: [None, 15], 2024: [40, None]}).to_excel(book, sheet_name="Prices", index=False)
        if path.suffix == ".xlsx":
            notes = book.book.add_worksheet("Notes")
            notes.write_rich_string("A1", "10", book.book.add_format({"font_script": 1}), "3", " cells")
            notes.write_comment("A1", "Counted twice.")
            notes.insert_textbox("C3", "In a box.")


def main():
    with tempfile.TemporaryDirectory() as scratch:
        first, second = pathlib.Path(scratch, "first"), pathlib.Path(scratch, "libreoffice")
        first.mkdir()
        for ending in ["docx", "odt", "epub", "rtf", "pptx"]:
            subprocess.run(["pandoc", "--quiet", "-s", "-o", first / f"a.{ending}"], input=TEXT.encode(), check=True)
        for ending in ["xlsx", "ods"]:
            write_workbook(first / f"a.{ending}")
        for source, endings in {"docx": "docx odt epub rtf pdf", "pptx": "pptx odp", "xlsx": "xlsx ods xls"}.items():
            for ending in endings.split():
                subprocess.run(["soffice", "--headless", "--convert-to", ending, "--outdir", second, first / f"a.{source}"], check=True)
        with tarfile.open(pathlib.Path(__file__).with_name("office.tar.xz"), "w:xz") as archive:
            archive.add(scratch, ".", filter=lambda member: member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False))


if __name__ == "__main__":
    main()
