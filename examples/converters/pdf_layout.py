"""Prints a PDF as Markdown, with a form feed between its pages. It is a converter for `quiver import --convert`."""

import importlib
import sys

# The package has no type annotations.
pymupdf4llm = importlib.import_module("pymupdf4llm")
pages = pymupdf4llm.to_markdown(sys.argv[1], page_chunks=True, use_ocr=False, header=False, footer=False)
print(*(page["text"] for page in pages), sep="\f", end="\f")
