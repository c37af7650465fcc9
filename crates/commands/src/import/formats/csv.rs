//! CSV with any usual separator, below any title. One pass finds the types of the columns, a second one reads the rows.

use std::collections::BTreeSet;
use std::io::{BufRead, Read};

use csv::{ReaderBuilder, StringRecord};
use serde_json::{Map, Value};

use super::cells::{Column, Reading};
use super::rows::{Rows, column_names};
use crate::import::flags::Roles;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::{Flags, decode, record};

/// The first is in no text, and so reads a table of one column.
const SEPARATORS: [u8; 5] = [0x1f, b',', b';', b'\t', b'|'];
/// The lines among which the header is looked for.
const HEAD_LINES: usize = 50;
/// Appended to a file as a line. It ends up in a cell if a quote is still open.
const END: &str = "\u{1e}";

/// A first line with a longer cell is data, so the file has no header.
const NAME_BYTES_MAX: usize = 200;

#[derive(Clone)]
struct Header {
    separator: u8,
    line: u64,
    cells: Vec<String>,
    /// The lines on which a quote opens that does not close at the end of a cell, each with whether it takes in later lines.
    stray_quotes: BTreeSet<(u64, bool)>,
    has_quoting: bool,
}

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let encoding = decode::encoding(input)?;
    let open = || decode::open(input, encoding);
    let head = open()?.lines().take(HEAD_LINES).collect::<Result<Vec<_>, _>>()?;
    let Some(mut header) = Header::find(&head, input.flags)? else { return Ok(()) };
    let quoted_cells;
    (header.stray_quotes, quoted_cells) = stray_quotes(open()?, header.separator)?;
    // Many programs write tab-separated files without any quoting.
    header.has_quoting = header.separator != b'\t' || header.stray_quotes.len() * 4 <= quoted_cells;
    for (line, text) in (1..header.line).zip(&head) {
        if text.contains(char::is_alphanumeric) && !text.starts_with("sep=") {
            sink(Place::Line(line), Item::Note("text above the header is left out".to_owned()))?;
        }
    }
    let names = column_names(&header.cells);
    let roles = input.flags.roles(names.iter().map(String::as_str));
    let has_role = |name: &String| {
        roles.texts.iter().chain(&roles.heading).chain(&roles.vector).chain(&roles.id).any(|role| role == name)
    };

    let mut columns: Vec<_> = names.iter().map(|name| Column::new(name, input.flags)).collect();
    // Data frames write integers as `1.0` if one is missing, but `1.0` beside `1.1` is a name.
    let (id_column, mut has_float_ids) = (names.iter().position(|name| Some(name) == roles.id.as_ref()), true);
    header.rows(open()?, &mut |line, cells| {
        if let Ok(cells) = cells {
            // A line of totals has no text, and must not take a column's type away.
            let has_content = names.iter().zip(cells).any(|(name, cell)| !cell.is_empty() && is_content(&roles, name));
            let typed = columns.iter_mut().zip(cells).zip(&names).filter(|(_, name)| !has_role(name));
            let typed = typed.filter(|((column, cell), _)| has_content || column.admits(cell));
            typed.for_each(|((column, cell), _)| column.see(line, cell));
            has_float_ids &=
                id_column.and_then(|at| cells.get(at)).is_none_or(|id| id.ends_with(".0") || !id.contains('.'));
        }
        Ok(())
    })?;
    for (name, (line, cell)) in names.iter().zip(&columns).filter_map(|(name, column)| Some((name, column.outlier()?)))
    {
        input.note(format!("the column `{name}` is stored as text, because line {line} has `{cell}`"));
    }
    for (name, (line, cell)) in names.iter().zip(&columns).filter_map(|(name, column)| Some((name, column.label()?))) {
        let advice = if record::holds_labels(name) { "" } else { "; `--decimal` stores numbers" };
        let why = format!("numbers that differ only in trailing zeros, such as `{cell}` on line {line}");
        input.note(format!("the column `{name}` is stored as text, to tell apart {why}{advice}"));
    }
    let certain: Vec<_> = columns.iter().filter_map(Column::certain).collect();
    let readings = columns.iter().map(|column| column.reading(&certain, header.separator));
    let readings: Vec<Reading> = readings.collect::<Result<_, _>>().map_err(Stop::File)?;

    if !input.flags.finds_content(names.iter().map(String::as_str)) {
        input.note(format!("line {} is taken as the header: {:.200}", header.line, names.join(", ")));
    }
    let mut rows = Rows::new(input);
    header.rows(open()?, &mut |line, cells| {
        let row = cells.map(|cells| {
            let values = names.iter().zip(&readings).zip(cells).map(|((name, reading), cell)| {
                let digits = cell.strip_suffix(".0").filter(|_| has_float_ids).unwrap_or(cell);
                let id =
                    digits.parse::<u64>().ok().filter(|id| Some(name) == roles.id.as_ref() && id.to_string() == digits);
                (name.clone(), id.map(Value::from).or_else(|| reading.value(cell)).unwrap_or_else(|| (*cell).into()))
            });
            values.collect::<Map<_, _>>()
        });
        sink(
            Place::Line(line),
            row.map_or_else(Item::Unreadable, |row| rows.item(row, |key| names.iter().position(|name| name == key))),
        )
    })
}

fn is_content(roles: &Roles, name: &String) -> bool {
    roles.texts.contains(name)
        || roles.vector.as_ref() == Some(name)
        || (roles.texts.is_empty() && roles.vector.is_none())
}

impl Header {
    /// The header is the widest line that names the column of text or of vectors. Without one, it is the first line with as many
    /// cells as most lines have. `None` in an empty file.
    fn find(head: &[String], flags: &Flags) -> Result<Option<Header>, Stop> {
        let (text, mut lines) = (head.join("\n"), Vec::new());
        for separator in SEPARATORS {
            records(text.as_bytes(), separator, true, &mut |line, cells| {
                let cells = cells.iter().map(|cell| (*cell).to_owned()).collect();
                lines.push(Header { separator, line, cells, stray_quotes: BTreeSet::new(), has_quoting: true });
                Ok(())
            })?;
        }
        let filled = |line: &Header| line.cells.iter().filter(|cell| !cell.is_empty()).count();
        let alike = |line: &Header| {
            lines
                .iter()
                .filter(|other| (other.separator, other.cells.len()) == (line.separator, line.cells.len()))
                .count()
        };
        let is_table = |line: &&Header| filled(line) > 1 && filled(line) * 2 > line.cells.len() && line.line <= 10;
        // The last of several maxima is returned, so the lines are reversed.
        let usual = lines.iter().rev().filter(is_table).max_by_key(|line| (alike(line), line.cells.len()));
        let usual = usual
            .filter(|line| alike(line) * 2 >= lines.iter().filter(|other| other.separator == line.separator).count());
        let naming = lines.iter().rev().filter(|line| flags.finds_content(line.cells.iter().map(String::as_str)));
        let Some(header) = naming.max_by_key(|line| filled(line)).or(usual).or(lines.first()) else { return Ok(None) };
        let names = header.cells.iter().map(String::as_str);
        let has_names = names
            .clone()
            .all(|name| name.len() <= NAME_BYTES_MAX && !name.ends_with('.') && !name.starts_with(['<', '{']))
            && names.clone().any(|name| name.contains(char::is_alphabetic));
        match flags.lacking(&flags.roles(names.clone()), names) {
            Some(why) if flags.names_content() || !has_names => Err(Stop::File(why)),
            _ => Ok(Some(header.clone())),
        }
    }

    /// Calls `take` with the cells of each row below the header, or with what is wrong with the row.
    fn rows(&self, text: impl Read, take: &mut TakeRow) -> Result<(), Stop> {
        let want = self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        records(text, self.separator, self.has_quoting, &mut |line, cells| {
            let got = cells.len();
            if cells.last().is_some_and(|cell| cell.ends_with(END)) {
                take(line, Err("a quote opens here and never closes".to_owned()))
            } else if self.has_quoting && self.stray_quotes.contains(&(line, true)) {
                let last = line + cells.concat().matches('\n').count() as u64;
                take(
                    line,
                    Err(format!(
                        "a quote opens here and spans all lines up to {last}; a quote within a cell must be doubled"
                    )),
                )
            } else if line <= self.line || cells == self.cells {
                Ok(())
            } else if got < want || cells.iter().skip(self.cells.len()).any(|cell| !cell.is_empty()) {
                let advice = "a cell with a separator or a line end needs quotes";
                take(line, Err(format!("it has {got} cells, and the header has {want}; {advice}")))
            } else {
                take(line, Ok(cells))
            }
        })
    }
}

type TakeRow<'a> = dyn FnMut(u64, Result<&[&str], String>) -> Result<(), Stop> + 'a;
type TakeRecord<'a> = dyn FnMut(u64, &[&str]) -> Result<(), Stop> + 'a;

/// Calls `take` with the first line and the trimmed cells of each record that is not empty.
fn records(text: impl Read, separator: u8, has_quoting: bool, take: &mut TakeRecord) -> Result<(), Stop> {
    let end = format!("\n{END}\n");
    let mut reader = ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
        .quoting(has_quoting)
        .flexible(true)
        .from_reader(text.chain(end.as_bytes()));
    let mut record = StringRecord::new();
    while reader.read_record(&mut record).map_err(Stop::file)? {
        let is_open = record.as_slice().ends_with(&end);
        // The record's own position is before the empty lines above it, so this counts back from its end.
        let line = reader.position().line() - record.as_slice().matches('\n').count() as u64 - u64::from(!is_open);
        let cells: Vec<&str> = record.iter().map(str::trim).collect();
        if cells.iter().any(|cell| !cell.is_empty()) && (is_open || cells != [END]) {
            take(line, &cells)?;
        }
    }
    Ok(())
}

/// Finds [`Header::stray_quotes`], and counts all quoted cells. The library would silently end a stray quote at the next one,
/// however many rows lie between.
fn stray_quotes(text: impl BufRead, separator: u8) -> Result<(BTreeSet<(u64, bool)>, usize), Stop> {
    let (mut strays, mut line, mut previous) = (BTreeSet::new(), 1, b'\n');
    let (mut opened, mut is_inside, mut count) = (None, false, 0);
    let is_border = |byte: u8| byte == separator || byte == b'\n';
    for byte in text.bytes() {
        let byte = byte?;
        match opened {
            None if byte == b'"' && is_border(previous) => (opened, is_inside) = (Some(line), true),
            Some(_) if byte == b'"' => is_inside = !is_inside,
            Some(first) if !is_inside && byte != b' ' => {
                strays.extend((!is_border(byte)).then_some((first, first < line)));
                (opened, count) = (None, count + 1);
            }
            _ => {}
        }
        (line, previous) = (line + u64::from(byte == b'\n'), byte);
    }
    strays.extend(opened.filter(|_| is_inside).map(|first| (first, true)));
    Ok((strays, count))
}
