//! Documents that mix Markdown with code: Jupyter notebooks, Quarto and R Markdown.

use serde_json::Value;

use super::{html, markdown};
use crate::import::decode;
use crate::import::input::{Input, Item, Place, Sink, Stop};

const IMAGES: &str = "images and widgets in the output of cells";

pub(super) fn read_jupyter(input: &Input, sink: Sink) -> Result<(), Stop> {
    let notebook = quiver_json::from_str(&decode::text(input)?)
        .map_err(|error| Stop::File(format!("it is not a notebook, because it is not JSON: {error}")))?;
    // Version 3 of the format has its cells in a worksheet.
    let cells = notebook["cells"].as_array().or(notebook["worksheets"][0]["cells"].as_array());
    let cells = cells.ok_or_else(|| Stop::file("it is not a notebook, because it has no list of cells"))?;
    for (at, cell) in cells.iter().enumerate() {
        input.reached(at, cells.len());
        let mut take = |item| sink(Place::Cell(at as u64 + 1), item);
        let source = joined(cell.get("source").unwrap_or(&cell["input"]));
        match cell["cell_type"].as_str() {
            Some("markdown") => prose(input, &source, &mut take)?,
            Some("heading") => take(Item::heading(cell["level"].as_u64().unwrap_or(1) as usize, source))?,
            _ => take(Item::paragraph(source))?,
        }
        cell["outputs"].as_array().into_iter().flatten().try_for_each(|one| output(input, one, &mut take))?;
    }
    Ok(())
}

type Take<'a> = &'a mut dyn FnMut(Item) -> Result<(), Stop>;

/// Front matter in a cell does not begin a new document.
fn prose(input: &Input, source: &str, take: Take) -> Result<(), Stop> {
    markdown::blocks(input, source, &mut |_, item| if matches!(item, Item::Fields(_)) { Ok(()) } else { take(item) })
}

/// An output has the same result in several forms, of which one is read.
fn output(input: &Input, output: &Value, take: Take) -> Result<(), Stop> {
    let form = |kind: &str| joined(&output["data"][kind]);
    let (page, plain) = (form("text/html"), form("text/plain") + &joined(&output["text"]));
    // Objects without a text of their own are printed like `<Figure size 640x480>`.
    let has_plain = !(plain.is_empty() || (plain.starts_with('<') && plain.ends_with('>') && !plain.contains('\n')));
    let is_image = |kind: &String| kind.starts_with("image/") || kind.starts_with("application/vnd.");
    if output["data"].as_object().is_some_and(|forms| forms.keys().any(is_image)) {
        input.omit(IMAGES);
    }
    match form("text/markdown") {
        _ if output["ename"].is_string() => {
            take(Item::paragraph(format!("{}: {}", joined(&output["ename"]), joined(&output["evalue"]))))
        }
        text if !text.is_empty() => prose(input, &text, take),
        _ if page.contains("<table") || (!page.is_empty() && !has_plain) => {
            html::blocks(input, &page, &mut |_, item| take(item))
        }
        _ if has_plain || output["data"].is_null() => take(Item::paragraph(plain)),
        _ => take(Item::paragraph(form("text/latex"))),
    }
}

/// A text is a string or a list of its lines.
fn joined(text: &Value) -> String {
    text.as_array().map_or(std::slice::from_ref(text), Vec::as_slice).iter().filter_map(Value::as_str).collect()
}

/// Reads Quarto and R Markdown. Of a fence such as `::: {.callout-note title="Note"}`, only the title is text.
pub(super) fn read_quarto(input: &Input, sink: Sink) -> Result<(), Stop> {
    fn without_fence(line: &str) -> &str {
        let title = || line.split_once("title=\"")?.1.split('"').next();
        if line.trim_start().starts_with(":::") { title().unwrap_or_default() } else { line }
    }
    markdown::blocks(input, &decode::text(input)?.lines().map(without_fence).collect::<Vec<_>>().join("\n"), sink)
}
