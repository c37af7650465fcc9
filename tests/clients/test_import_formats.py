"""`quiver import` reads notebooks, subtitles, XML, LaTeX and the attachments of email."""

import email.message
import json

import pytest
from importing import pdf, shown
from test_import import CAFE, saved
from test_search import DOCUMENTS, copied

SRT = f"""1
00:01:01,000 --> 00:01:03,000
<i>{CAFE[:11]}</i>

2
00:01:03,000 --> 00:01:04,000
{{\\an8}}{CAFE[12:]}

3
00:01:05,000 --> 00:01:06,000
42
"""
VTT = f"WEBVTT\nKind: captions\n\nNOTE no\nspeech\n\nintro\n01:01.000 --> 01:03.000 align:start\n<v.loud Ada>{CAFE}</v> 1 &lt; 2\n"
QUARTO = f'# Guide {{#top}}\n\n::: {{.callout-note title="Hours"}}\n{CAFE}\n:::\n\n```{{r setup}}\nx <- 1\n```\n'
XML = f"""<?xml version="1.0"?>
<shop>
  <item sku="AB-1"><title>Kettle</title><price currency="EUR">30</price><note>{CAFE}</note></item>
  <item sku="AB-2"/>
</shop>
"""
LATEX = r"""\documentclass[a4paper]{article}
\usepackage{booktabs}
\newcommand{\shop}{café}
\begin{document}
\section{Hours \& prices}\label{hours}
Le \shop{} est \emph{ferm\'e} apr\`{e}s % never
la fête.\footnote{See~\cite[p.~3]{ada}.} It costs 5\,\% of $x_{1}^2$, or \verb|a%b|.

\begin{tabular}{lrr} \toprule
Item & \multicolumn{2}{c}{Price} \\
Kettle & & 40 \\
\end{tabular}
\begin{verbatim}
if a { % b
\end{verbatim}
\end{document}
"""
LATEX_TEXT = f"{CAFE} (See [ada, p. 3].) It costs 5 % of $x_{{1}}^2$, or a%b.\n\nItem | Price | Price\nKettle | | 40\n\nif a {{ % b"
FILES = {
    "srt": (SRT, "second", [(61, "", f"{CAFE}\n\n42")]),
    "vtt": (VTT, "second", [(61, "", f"Ada: {CAFE} 1 < 2")]),
    "qmd": (QUARTO, "line", [(3, "Guide", f"Hours\n{CAFE}\n\nx <- 1")]),
    "Rmd": (QUARTO, "line", [(3, "Guide", f"Hours\n{CAFE}\n\nx <- 1")]),
    "xml": (XML, "line", [(3, "Kettle", f"sku: AB-1\nprice: 30 (currency: EUR)\nnote: {CAFE}"), (4, "", "sku: AB-2")]),
    "tex": (LATEX, "line", [(6, "Hours & prices", LATEX_TEXT)]),
}


@pytest.mark.parametrize("ending", FILES)
def test_markup_is_removed_and_places_are_kept(importer, ending):
    content, place, want = FILES[ending]
    importer.check_variants(saved(content, ending), [place, "heading", "text"], want)


def test_captions_that_scroll_are_not_repeated(importer):
    cues = ["one<00:00:01.500><c> two</c>", "one two", "one two\nthree<00:00:03.500><c> four</c>"]
    importer.run(importer.write("a.vtt", "WEBVTT\n" + "".join(f"\n00:0{at}.000 --> 00:0{at}.900\n{cue}\n" for at, cue in enumerate(cues))))
    assert importer.texts() == ["one two three four"]


def test_a_notebook_has_its_text_and_code(importer):
    copied(importer, "notebook.ipynb")
    importer.run(".")
    assert importer.values("cell", "heading", "text") == [(1, "Notes", 'Tides follow the moon.\n\nprint("high tide")\nx = 1')]


def test_each_output_of_a_cell_is_read_once(importer):
    outputs = [
        {"output_type": "stream", "text": ["high\n", "tide\n"]},
        {"output_type": "display_data", "data": {"image/png": "QUJD", "text/plain": "<Figure size 640x480>"}},
        {"output_type": "execute_result", "data": {"text/html": "<table><tr><td>a<td>1</table>", "text/plain": "a  1"}},
        {"output_type": "error", "ename": "KeyError", "evalue": "'moon'", "traceback": ["long"]},
    ]
    notebook = json.dumps({"cells": [{"cell_type": "code", "source": "run()", "outputs": outputs}]})
    assert "left out on purpose: images" in importer.run(importer.write("a.ipynb", notebook))
    assert importer.texts() == ["run()\n\nhigh\ntide\n\na | 1\n\nKeyError: 'moon'"]


@pytest.mark.parametrize("file", ["a.ipynb", "a.srt", "a.xml"])
def test_a_failed_download_is_refused(importer, file):
    assert f"{file}: it " in importer.run(importer.write(file, '{"error": "rate limit exceeded"}'), code=2)


def test_attachments_are_read_by_their_formats(importer):
    message = email.message.EmailMessage()
    message["From"], message["Subject"] = "ada@example.org", "Offer"
    message.set_content("See the files.")
    attachments = {
        "terms.pdf": pdf(shown(CAFE)),
        "cut.docx": b"PK",
        "plan.docx": (DOCUMENTS / "plan.docx").read_bytes(),
        "prices.csv": b"name,description,price\nKettle,Boils.,30\n",
        "logo.png": b"\x89PNG",
    }
    for name, content in attachments.items():
        message.add_attachment(content, "application", "octet-stream", filename=name)
    report = importer.run(importer.write("a.eml", bytes(message)))
    assert '"cut.docx" is not read completely' in report and '"logo.png" is left out' in report
    assert [(heading.split(" > ")[:2], text) for _, heading, text in importer.values("sequence", "heading", "text")] == [
        (["Offer"], "See the files."),
        (["Offer", "terms.pdf"], CAFE),
        (["Offer", "plan.docx"], "The launch is on Tuesday."),
        (["Offer", "prices.csv"], "name: Kettle\ndescription: Boils.\nprice: 30"),
    ]
    assert importer.values("message", "from") == [(1, ["ada@example.org"])] * 4
