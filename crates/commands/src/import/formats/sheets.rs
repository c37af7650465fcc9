//! Spreadsheets. A sheet with a text or vector column gives a point for each row, like CSV. Any other is read as a document.

use std::io::{Cursor, Write};

use calamine::{Data, Range, Reader, SheetType, Sheets};
use jiff::SignedDuration;
use serde_json::{Map, Value};
use zip::write::SimpleFileOptions;
use zip::{CompressionMethod, ZipWriter};

use super::archive::Archive;
use super::inline::table_row;
use super::office::{SheetExtras, sheet_extras};
use super::rows::{Rows, column_names};
use super::sheet_tables::SheetTables;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::record;

/// The rows among which the header is looked for.
const HEAD_ROWS: usize = 50;

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let bytes = input.bytes()?;
    let mut extras = if bytes.starts_with(b"PK") {
        sheet_extras(input)?
    } else {
        input.omit("comments, text boxes and formatting of .xls files");
        SheetExtras::default()
    };
    let (open, mut repaired) = (|bytes| calamine::open_workbook_auto_from_rs(Cursor::new(bytes)).ok(), None);
    let mut workbook = open(&bytes);
    if workbook.is_none()
        && let Some(bytes) = repaired_copy(input)
    {
        workbook = open(repaired.insert(bytes));
    }
    let mut workbook = workbook.ok_or_else(|| Stop::file("it is damaged, has a password, or is not a spreadsheet"))?;
    let mut others = std::mem::take(&mut extras.of_sheets).into_iter();
    for (sheet, about) in (1..).zip(workbook.sheets_metadata().to_vec()) {
        let mut take = |row: usize, item: Item| sink(Place::Sheet { sheet, row: row as u64 + 1 }, item);
        match workbook.worksheet_range(&about.name) {
            Ok(cells) => {
                if extras.is_uncalculated
                    && let Ok(formulas) = workbook.worksheet_formula(&about.name)
                {
                    report_uncalculated(&formulas, &cells, &mut take)?;
                }
                let mut merged = || match &mut workbook {
                    Sheets::Xls(book) => book.merge_cells_by_sheet_name(&about.name).unwrap_or_default(),
                    Sheets::Xlsx(book) => book.merge_cells_by_sheet_name(&about.name).unwrap_or_default(),
                    _ => extras.merged.get(sheet as usize - 1).cloned().unwrap_or_default(),
                };
                let defined = extras.tables.get(sheet as usize - 1).map_or(&[][..], Vec::as_slice);
                let mut tables = || SheetTables::new(&merged(), defined, cells.start().map_or(0, |(_, column)| column));
                read_sheet(input, &about.name, (&cells, &mut tables), &extras, &mut take)?;
            }
            Err(_) if about.typ != SheetType::WorkSheet => {}
            Err(error) => take(0, Item::Unreadable(format!("the sheet cannot be read: {error}")))?,
        }
        for item in others.next().unwrap_or_default() {
            take(0, Item::heading(1, &about.name))?;
            take(0, item)?;
        }
    }
    Ok(())
}

type Take<'a> = &'a mut dyn FnMut(usize, Item) -> Result<(), Stop>;

/// Returns a copy of the XML parts without two things that the library refuses: ZIP headers that differ from the archive's
/// directory, and the list of named ranges of an `.ods` file, if it is indented as by Gnumeric.
fn repaired_copy(input: &Input) -> Option<Vec<u8>> {
    const END: &str = "</table:named-expressions>";
    let (mut archive, mut copy) = (Archive::open(input).ok()?, ZipWriter::new(Cursor::new(Vec::new())));
    let is_needed = |path: &&String| ["mimetype", ".xml", ".rels"].iter().any(|end| path.ends_with(end));
    for path in archive.paths().iter().filter(is_needed) {
        copy.start_file(path, SimpleFileOptions::default().compression_method(CompressionMethod::Stored)).ok()?;
        for part in archive.text(path).ok()?.split("<table:named-expressions>") {
            copy.write_all(part.split_once(END).map_or(part, |(_, rest)| rest).as_bytes()).ok()?;
        }
    }
    Some(copy.finish().ok()?.into_inner())
}

/// Libraries that write workbooks store nothing or 0 as the result of a formula.
fn report_uncalculated(formulas: &Range<String>, cells: &Range<Data>, take: Take) -> Result<(), Stop> {
    let (top, left) = formulas.start().unwrap_or_default();
    let lacks_result = |at: &(u32, u32)| match cells.get_value(*at) {
        Some(Data::DateTime(time)) => time.as_f64() == 0.0,
        cell => matches!(cell, None | Some(Data::Empty | Data::Int(0) | Data::Float(0.0))),
    };
    let mut places = formulas.used_cells().map(|(row, column, _)| (top + row as u32, left + column as u32));
    let Some((row, _)) = places.find(lacks_result) else { return Ok(()) };
    let note = "formulas from here on were not calculated, and are read as empty or 0; recalculate and save the file";
    take(row as usize, Item::Note(note.to_owned()))
}

/// The cells of a sheet, and a function that prepares to find its tables. It reads the sheet again, so it is called only if needed.
type Sheet<'a> = (&'a Range<Data>, &'a mut dyn FnMut() -> SheetTables);

fn read_sheet(input: &Input, name: &str, (cells, tables): Sheet, extras: &SheetExtras, take: Take) -> Result<(), Stop> {
    let (flags, top) = (input.flags, cells.start().map_or(0, |(row, _)| row as usize));
    let rows = || {
        let rows = cells.rows().map(|row| row.iter().map(|cell| value(cell, extras)).collect::<Vec<_>>());
        (top..).zip(rows).filter(|(_, row)| !row.iter().all(Value::is_null))
    };
    let width = |row: &[Value]| row.iter().filter(|cell| !cell.is_null()).count();
    // A header is wider than a title above it. In a form, a label such as "Description" is not.
    let (mut header, mut widest) = (None, 0);
    for (number, row) in rows().take(HEAD_ROWS) {
        let names = column_names(&texts(&row));
        let columns = names.iter().map(String::as_str);
        if width(&row) > widest
            && number + 1 < top + cells.height()
            && (flags.finds_content(columns.clone()) || flags.roles(columns).id.is_some())
        {
            header = Some((number, names));
        }
        widest = widest.max(width(&row));
    }
    if header.is_none() && widest > 0 && (flags.names_content() || flags.id.is_some()) {
        input.note(format!("the sheet {name:?} lacks the columns that the flags name, so it is read as a document"));
    }
    if let Some((number, names)) = header.as_ref().filter(|(_, names)| names.len() == 2 && !flags.names_content()) {
        take(*number, Item::Note(format!("it is taken as the header: {:.200}", names.join(", "))))?;
    }
    if header.is_none() && widest > 0 {
        let mut tables = tables();
        take(rows().next().map_or(top, |(number, _)| number), Item::heading(1, name))?;
        let mut take_all =
            |items: Vec<(u64, Item)>| items.into_iter().try_for_each(|(row, item)| take(row as usize, item));
        let mut rows = rows().map(|(number, row)| (number, texts(&row))).peekable();
        while let Some((number, row)) = rows.next() {
            let below = rows.peek().filter(|(next, _)| *next == number + 1).map_or(&[][..], |(_, below)| below);
            take_all(tables.push(number, row, below))?;
        }
        return take_all(tables.finish());
    }
    let mut table = Rows::new(input);
    for (number, row) in rows().filter(|(number, _)| header.as_ref().is_none_or(|(own, _)| own != number)) {
        if let Some((_, names)) = header.as_ref().filter(|(own, _)| *own < number) {
            let roles = flags.roles(names.iter().map(String::as_str));
            let mut fields: Map<String, Value> = names.iter().cloned().zip(row.iter().cloned()).collect();
            // A row of totals has no text, and is kept as a paragraph.
            let has_content = roles.texts.iter().chain(&roles.vector).any(|column| !fields[column].is_null());
            if flags.id.is_some() || has_content || record::name(&fields).is_some() {
                fields.extend(roles.heading.is_none().then(|| ("heading".to_owned(), name.into())));
                take(number, table.item(fields, |column| names.iter().position(|name| name == column)))?;
                continue;
            }
        }
        take(number, Item::heading(1, name))?;
        take(number, Item::paragraph(table_row(&texts(&row))))?;
    }
    Ok(())
}

fn texts(row: &[Value]) -> Vec<String> {
    let text = |cell: &Value| match cell {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    row.iter().map(text).collect()
}

fn value(cell: &Data, extras: &SheetExtras) -> Value {
    match cell {
        Data::Empty => Value::Null,
        Data::String(text) if text.trim().is_empty() => Value::Null,
        Data::String(text) => extras.formatted.get(text).unwrap_or(text).trim().into(),
        Data::Bool(value) => (*value).into(),
        Data::Int(number) => (*number).into(),
        Data::Float(number) if let Some(whole) = whole(*number) => whole.into(),
        // Spreadsheet programs show 15 digits, which hides the rounding errors of formulas.
        Data::Float(number) => {
            let shown = format!("{number:.14e}").parse::<f64>().ok();
            shown.and_then(whole).map_or_else(|| shown.into(), Value::from)
        }
        Data::DateTime(time) if time.is_duration() || time.as_f64() < 1.0 => clock(time.as_f64() * 86_400.0).into(),
        Data::DateTime(time) => {
            let (year, month, day, hour, minute, second, millis) = time.to_ymd_hms_milli();
            format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}{}", fraction(millis.into()))
                .trim_end_matches("T00:00:00")
                .into()
        }
        Data::DurationIso(text) if let Ok(time) = text.parse::<SignedDuration>() => clock(time.as_secs_f64()).into(),
        Data::DateTimeIso(_) | Data::DurationIso(_) | Data::Error(_) => cell.to_string().into(),
    }
}

fn whole(number: f64) -> Option<i64> {
    (number.fract() == 0.0 && number.abs() < 1e18).then_some(number as i64)
}

/// Formats a time of day or a duration.
fn clock(seconds: f64) -> String {
    let (sign, millis) = (if seconds < 0.0 { "-" } else { "" }, (seconds.abs() * 1000.0).round() as u64);
    let seconds = millis / 1000;
    format!("{sign}{:02}:{:02}:{:02}{}", seconds / 3600, seconds / 60 % 60, seconds % 60, fraction(millis % 1000))
}

fn fraction(millis: u64) -> String {
    format!(".{millis:03}").trim_end_matches(['0', '.']).to_owned()
}
