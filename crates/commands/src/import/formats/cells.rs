//! The types of the columns of a CSV file. A column has a type if all of its cells do; else they stay text.

use std::collections::HashMap;

use serde_json::Value;

use super::dates;
use super::rows::{exact_number, has_padded_fraction};
use crate::import::flags::{DateOrder, DecimalMark};
use crate::import::{Flags, record};

/// What stands for a missing value in a column that is not text.
const MISSING: [&str; 11] = ["#div/0!", "#value!", "#ref!", "na", "n/a", "#n/a", "null", "none", "nan", "-", "\\n"];
/// Marks between thousands, besides the one of point and comma that is not the decimal mark.
const GROUP_MARKS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

const CURRENCIES: [&str; 10] = ["$", "€", "£", "¥", "₹", "%", "USD", "EUR", "GBP", "CHF"];

/// After this many cells of no type, a column is plainly text.
const UNTYPED_MAX: u64 = 100;

/// The last word in the name of a column in which `1.10` and `1.1` are surely the same.
const QUANTITY_COLUMNS: &str = "price cost amount total sum fee rate score rating weight value quantity";
/// The spellings of this many different numbers in a column are compared.
const SPELLINGS_MAX: usize = 10_000;

/// One way to read the cells of a column.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Reading {
    Number(DecimalMark),
    Date(DateOrder),
    Bool,
    Text,
}

impl Reading {
    /// `None` if the cell cannot be read in this way, and null if its value is missing.
    pub(super) fn value(self, cell: &str) -> Option<Value> {
        match self {
            _ if cell.is_empty() => Some(Value::Null),
            Reading::Text => Some(cell.into()),
            _ if is_missing(cell) => Some(Value::Null),
            Reading::Number(mark) => number(cell, mark),
            Reading::Date(order) => dates::parse(cell, order).map(Value::from),
            Reading::Bool => cell.to_ascii_lowercase().parse::<bool>().ok().map(Value::from),
        }
    }
}

/// The readings that fit all cells of a column so far.
#[derive(Clone)]
pub(super) struct Column {
    readings: Vec<Reading>,
    /// All that the flags allow.
    allowed: Vec<Reading>,
    /// The first cell on which two readings differ, and its line.
    ambiguous: Option<(u64, String)>,
    /// How many cells were seen, and how many of them are of no type.
    cells: u64,
    untyped: u64,
    /// How many of these are amounts with a currency or a percent sign.
    amounts: u64,
    first_untyped: Option<(u64, String)>,
    spellings: Spellings,
    /// The first cell that would lose its meaning as a number, and its line.
    label: Option<(u64, String)>,
}

/// Finds out whether the trailing zeros in a column mean something, as in versions and the numbers of sections.
#[derive(Clone)]
enum Spellings {
    Matter,
    DoNotMatter,
    /// They matter if one number is spelled in two ways. This has the length of each spelling, by its digits without these zeros.
    Seen(HashMap<String, usize>),
}

impl Spellings {
    fn is_label(&mut self, cell: &str) -> bool {
        match self {
            Spellings::Matter => has_padded_fraction(cell),
            Spellings::Seen(lengths) if lengths.len() < SPELLINGS_MAX && cell.contains(['.', ',']) => {
                *lengths.entry(cell.trim_end_matches('0').to_owned()).or_insert(cell.len()) != cell.len()
            }
            _ => false,
        }
    }
}

impl Column {
    pub(super) fn new(name: &str, flags: &Flags) -> Column {
        let spellings = match () {
            () if record::holds_labels(name) => Spellings::Matter,
            () if flags.decimal.is_some() || record::ends_with_one_of(name, QUANTITY_COLUMNS) => Spellings::DoNotMatter,
            () => Spellings::Seen(HashMap::new()),
        };
        let marks = flags.decimal.map_or(vec![DecimalMark::Point, DecimalMark::Comma], |mark| vec![mark]);
        let orders = flags.dates.map_or(vec![DateOrder::DayFirst, DateOrder::MonthFirst], |order| vec![order]);
        let readings = marks.into_iter().map(Reading::Number).chain(orders.into_iter().map(Reading::Date));
        let allowed: Vec<_> = readings.chain([Reading::Bool]).collect();
        Column {
            readings: allowed.clone(),
            allowed,
            ambiguous: None,
            cells: 0,
            untyped: 0,
            amounts: 0,
            first_untyped: None,
            spellings,
            label: None,
        }
    }

    pub(super) fn see(&mut self, line: u64, cell: &str) {
        if cell.is_empty() || is_missing(cell) || self.untyped >= UNTYPED_MAX {
            return;
        }
        self.cells += 1;
        let mut values = Vec::new();
        self.readings.retain(|reading| reading.value(cell).map(|value| values.push(value)).is_some());
        let is_fraction = |value: &Value| value.is_f64() && !cell.contains(['e', 'E']);
        if values.iter().all(is_fraction) && !values.is_empty() && self.spellings.is_label(cell) {
            self.readings.clear();
            self.label = Some((line, cell.to_owned()));
        }
        if values.first() != values.last() {
            self.ambiguous.get_or_insert_with(|| (line, cell.to_owned()));
        }
        if values.is_empty() && self.allowed.iter().all(|reading| reading.value(cell).is_none()) {
            self.untyped += 1;
            let bare = CURRENCIES.iter().fold(cell.to_owned(), |cell, sign| cell.replace(sign, ""));
            self.amounts += u64::from(
                [DecimalMark::Point, DecimalMark::Comma].iter().any(|mark| number(bare.trim(), *mark).is_some()),
            );
            self.first_untyped.get_or_insert_with(|| (line, cell.chars().take(40).collect()));
        }
    }

    /// Whether the column would keep a type with this cell.
    pub(super) fn admits(&self, cell: &str) -> bool {
        self.readings.iter().any(|reading| reading.value(cell).is_some())
    }

    /// The first cell whose trailing zeros keep a column of numbers as text, and its line.
    pub(super) fn label(&self) -> Option<&(u64, String)> {
        self.label.as_ref()
    }

    /// The first of a few cells, or of many amounts, that keep a column of numbers or dates as text, and its line.
    pub(super) fn outlier(&self) -> Option<&(u64, String)> {
        let are_few = self.untyped < UNTYPED_MAX && self.untyped * 5 <= self.cells;
        self.first_untyped.as_ref().filter(|_| are_few || self.amounts * 2 > self.untyped)
    }

    /// The reading, if the cells leave no doubt about their values.
    pub(super) fn certain(&self) -> Option<Reading> {
        match self.readings[..] {
            [reading] if self.cells > 0 => Some(reading),
            _ => None,
        }
    }

    /// The reading. In doubt it is the one that the file's `other` columns have; an error says what the doubt is.
    pub(super) fn reading(&self, other: &[Reading], separator: u8) -> Result<Reading, String> {
        let Some(&first) = self.readings.first().filter(|_| self.cells > 0) else { return Ok(Reading::Text) };
        let Some((line, cell)) = self.ambiguous.as_ref().filter(|_| self.readings.len() > 1) else { return Ok(first) };
        match self.readings.iter().filter(|reading| other.contains(reading)).collect::<Vec<_>>()[..] {
            [reading] => Ok(*reading),
            _ if matches!(first, Reading::Date(_)) => Err(format!(
                "line {line}: `{cell}` may begin with the day or the month; give `--dates day-first` or `--dates month-first`"
            )),
            // Who writes decimal commas does not separate by commas.
            _ if separator == b',' && !cell.contains(',') => Ok(first),
            _ => Err(format!(
                "line {line}: `{cell}` may have decimals or thousands; give `--decimal point` or `--decimal comma`"
            )),
        }
    }
}

fn is_missing(cell: &str) -> bool {
    MISSING.iter().any(|missing| cell.eq_ignore_ascii_case(missing))
}

/// Postal codes, telephone numbers and long identifiers would lose digits or signs, so they are no numbers.
fn number(cell: &str, mark: DecimalMark) -> Option<Value> {
    let (decimal, group) = if mark == DecimalMark::Point { ('.', ',') } else { (',', '.') };
    let (sign, unsigned) = cell.strip_prefix(['-', '−']).map_or(("", cell), |rest| ("-", rest));
    let (whole, rest) = unsigned.split_at(unsigned.find([decimal, 'e', 'E']).unwrap_or(unsigned.len()));
    let groups: Vec<_> = whole.split(|c| c == group || GROUP_MARKS.contains(&c)).collect();
    let (first, others) = groups.split_first()?;
    let is_grouped = (1..=3).contains(&first.len()) && others.iter().all(|digits| digits.len() == 3);
    let digits = groups.concat();
    let has_leading_zero = digits.len() > 1 && digits.starts_with('0');
    if !(others.is_empty() || is_grouped) || has_leading_zero || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let plain = format!("{sign}{digits}{}", rest.replace(decimal, "."));
    match rest {
        "" => plain.parse::<i64>().ok().map(Value::from),
        _ if plain.len() > 16 && !plain.contains(['e', 'E']) => exact_number(&plain),
        _ => plain.parse::<f64>().ok().filter(|number| number.is_finite()).map(Value::from),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_read_by_their_decimal_mark() {
        let check = |cell, point: Value, comma: Value| {
            let read = |mark| number(cell, mark).unwrap_or_default();
            assert_eq!((read(DecimalMark::Point), read(DecimalMark::Comma)), (point, comma), "{cell}");
        };
        check("1,234", json!(1234), json!(1.234));
        check("-1.234,5", json!(null), json!(-1234.5));
        check("1 234.5", json!(1234.5), json!(null));
        check("0.125", json!(0.125), json!(null));
        check("1.5E+03", json!(1500.0), json!(null));
        for text in ["01234", "+4912345", "12345678901234567890", "1,23,4", "inf", "e5", "."] {
            check(text, json!(null), json!(null));
        }
    }
}
