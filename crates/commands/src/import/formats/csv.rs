//! CSV with any usual separator, below any title. One pass finds the types of the columns, a second one reads the rows.

use std::io::{BufRead, Read};

use csv::{ReaderBuilder, StringRecord};
use serde_json::{Map, Value};

use super::cells::{Column, Reading};
use crate::import::flags::Roles;
use crate::import::input::{Input, Item, Place, Sink, Stop};
use crate::import::{Flags, decode};

/// The first is in no text, and so reads a table of one column.
const SEPARATORS: [u8; 5] = [0x1f, b',', b';', b'\t', b'|'];
/// The lines among which the header is looked for.
const HEAD_LINES: usize = 50;
/// Appended to a file as a line. It ends up in a cell if a quote is still open.
const END: &str = "\u{1e}";

struct Header {
    separator: u8,
    line: u64,
    cells: Vec<String>,
}

pub(super) fn read(input: &Input, sink: Sink) -> Result<(), Stop> {
    let encoding = decode::encoding(input)?;
    let open = || decode::open(input, encoding);
    let head = open()?.lines().take(HEAD_LINES).collect::<Result<Vec<_>, _>>()?;
    let Some(header) = Header::find(&head, input.flags)? else { return Ok(()) };
    let names = header.names();
    let roles = input.flags.roles(names.iter().map(String::as_str));
    let has_role = |name: &String| {
        roles.texts.iter().chain(&roles.heading).chain(&roles.vector).chain(&roles.id).any(|role| role == name)
    };

    let mut columns = vec![Column::new(input.flags); names.len()];
    header.rows(open()?, &mut |line, cells| {
        // A line of totals, which has no text, says nothing about types.
        if let Ok(cells) = cells
            && names.iter().zip(cells).any(|(name, cell)| !cell.is_empty() && is_content(&roles, name))
        {
            let typed = columns.iter_mut().zip(cells).zip(&names).filter(|(_, name)| !has_role(name));
            typed.for_each(|((column, cell), _)| column.see(line, cell));
        }
        Ok(())
    })?;
    for (name, (line, cell)) in names.iter().zip(&columns).filter_map(|(name, column)| Some((name, column.outlier()?)))
    {
        input
            .notes
            .borrow_mut()
            .insert(format!("the column `{name}` is stored as text, because line {line} has `{cell}`"));
    }
    let certain: Vec<_> = columns.iter().filter_map(Column::certain).collect();
    let readings = columns.iter().map(|column| column.reading(&certain, header.separator));
    let readings: Vec<Reading> = readings.collect::<Result<_, _>>().map_err(Stop::File)?;

    header.rows(open()?, &mut |line, cells| {
        let row = cells.map(|cells| {
            let values = names.iter().zip(&readings).zip(cells).map(|((name, reading), cell)| {
                let id =
                    cell.parse::<u64>().ok().filter(|id| Some(name) == roles.id.as_ref() && id.to_string() == *cell);
                (name.clone(), id.map(Value::from).or_else(|| reading.value(cell)).unwrap_or_default())
            });
            values.collect::<Map<_, _>>()
        });
        sink(Place::Line(line), row.map_or_else(Item::Unreadable, Item::Row))
    })
}

fn is_content(roles: &Roles, name: &String) -> bool {
    roles.texts.contains(name) || roles.vector.as_ref() == Some(name)
}

impl Header {
    /// The header is the widest line that names the column of text or of vectors; `None` in an empty file.
    fn find(head: &[String], flags: &Flags) -> Result<Option<Header>, Stop> {
        let (mut best, mut widest): (Option<Header>, Vec<String>) = (None, Vec::new());
        let filled = |cells: &[String]| cells.iter().filter(|cell| !cell.is_empty()).count();
        let text = head.join("\n");
        for separator in SEPARATORS {
            records(text.as_bytes(), separator, &mut |line, cells| {
                let cells: Vec<String> = cells.iter().map(|cell| (*cell).to_owned()).collect();
                let names = cells.iter().map(String::as_str);
                if flags.lacking(&flags.roles(names.clone()), names).is_some() {
                    if filled(&cells) > filled(&widest) && separator != SEPARATORS[0] && line <= 5 {
                        widest = cells;
                    }
                } else if best.as_ref().is_none_or(|best| filled(&cells) > filled(&best.cells)) {
                    best = Some(Header { separator, line, cells });
                }
                Ok(())
            })?;
        }
        if best.is_some() || text.trim().is_empty() {
            return Ok(best);
        }
        let names = widest.iter().map(String::as_str);
        Err(Stop::File(flags.lacking(&flags.roles(names.clone()), names).unwrap_or_default()))
    }

    /// A name for each column, all different.
    fn names(&self) -> Vec<String> {
        let mut names = Vec::new();
        for (number, cell) in (1..).zip(&self.cells) {
            let name = if cell.is_empty() { "column" } else { cell };
            names.push(if cell.is_empty() || names.contains(cell) { format!("{name}_{number}") } else { cell.clone() });
        }
        names
    }

    /// Calls `take` with the cells of each row below the header, or with what is wrong with the row.
    fn rows(&self, text: impl Read, take: &mut TakeRow) -> Result<(), Stop> {
        let want = self.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        records(text, self.separator, &mut |line, cells| {
            let got = cells.len();
            if cells.last().is_some_and(|cell| cell.ends_with(END)) {
                take(line, Err("a quote opens here and never closes".to_owned()))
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
fn records(text: impl Read, separator: u8, take: &mut TakeRecord) -> Result<(), Stop> {
    let end = format!("\n{END}\n");
    let mut reader = ReaderBuilder::new()
        .delimiter(separator)
        .has_headers(false)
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
