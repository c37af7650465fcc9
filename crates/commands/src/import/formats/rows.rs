//! What all kinds of tables share: a text for those without a text column, names for columns, and exact numbers.

use serde_json::{Map, Value};

use super::dumps::Dump;
use super::inline::remove_base64;
use crate::import::draft::is_whole_point;
use crate::import::format::Format;
use crate::import::input::{Input, Item};

/// A longer value is not also kept as payload, which every passage of its row would repeat.
const REPEATED_BYTES_MAX: usize = 256;

/// Passes on the rows of one table. If the first has no text or vector column, all textual columns together are the text.
pub(super) struct Rows<'a> {
    input: &'a Input<'a>,
    joins_columns: Option<bool>,
    /// The text columns of the first row that had them all.
    texts: Vec<String>,
    dump: Dump,
}

impl<'a> Rows<'a> {
    pub(super) fn new(input: &'a Input<'a>) -> Rows<'a> {
        // The objects of a `.json` file often differ from each other, so the first says nothing about the rest.
        Rows {
            input,
            joins_columns: (input.format == Format::Json).then_some(true),
            texts: Vec::new(),
            dump: Dump::default(),
        }
    }

    /// `position` returns where a column is in the file.
    pub(super) fn item(&mut self, row: Map<String, Value>, position: impl Fn(&str) -> Option<usize>) -> Item {
        if self.input.depth > 0 {
            return Item::paragraph(labeled(&row, position));
        }
        let flags = self.input.flags;
        let mut row = self.dump.row(row, flags);
        if self.texts.is_empty() && flags.finds_content(row.keys().map(String::as_str)) {
            self.texts = flags.roles(row.keys().map(String::as_str)).texts;
        } else if (flags.names_content() || self.joins_columns == Some(false))
            && !flags.finds_content(row.keys().map(String::as_str))
            && !is_whole_point(&row)
            && !is_error_response(row.keys())
        {
            // An object may omit a field that a table would leave empty.
            self.texts.iter().for_each(|column| _ = row.entry(column).or_insert(Value::Null));
        }
        let lacks_content =
            || !flags.names_content() && !is_whole_point(&row) && !flags.finds_content(row.keys().map(String::as_str));
        if !*self.joins_columns.get_or_insert_with(lacks_content) || !lacks_content() {
            return Item::Row(row);
        }
        if is_error_response(row.keys()) {
            return Item::Unreadable(ERROR_RESPONSE.to_owned());
        }
        let is_id = |name: &str| name.eq_ignore_ascii_case(flags.id.as_deref().unwrap_or("id"));
        let mut names: Vec<String> =
            row.iter().filter(|(name, value)| has_words(value) && !is_id(name)).map(|(name, _)| name.clone()).collect();
        names.sort_by_cached_key(|name| position(name));
        let mut texts = Vec::new();
        for name in &names {
            flatten("", &row[name], &mut texts);
            if row[name].to_string().len() > REPEATED_BYTES_MAX {
                row.remove(name);
            }
        }
        if !texts.is_empty() {
            self.input.note(
                "it has no column named text, so all columns with words are joined; use `--text` to select columns"
                    .to_owned(),
            );
            let mut text = texts.join("\n\n");
            if remove_base64(&mut text) {
                self.input.note("Base64 data is left out".to_owned());
            }
            row.insert("text".to_owned(), text.into());
        }
        Item::Row(row)
    }
}

/// The values of a row with the names of their columns. A table that is attached to an email is read in this form.
fn labeled(row: &Map<String, Value>, position: impl Fn(&str) -> Option<usize>) -> String {
    let (mut columns, mut lines): (Vec<_>, _) = (row.iter().collect(), Vec::new());
    columns.sort_by_cached_key(|(name, _)| position(name));
    columns.into_iter().for_each(|(name, value)| flatten(name, value, &mut lines));
    lines.join("\n")
}

pub(super) const ERROR_RESPONSE: &str =
    "it looks like the error response of a failed download; if it is not, specify its text column with `--text`";

/// Such a response must not replace the points of the file that it has overwritten.
pub(super) fn is_error_response<'a>(keys: impl Iterator<Item = &'a String>) -> bool {
    const USUAL: [&str; 8] =
        ["error", "errors", "message", "detail", "status", "statuscode", "code", "documentation_url"];
    keys.map(|key| USUAL.contains(&key.to_lowercase().as_str())).reduce(|all, one| all && one).unwrap_or(false)
}

fn has_words(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains(char::is_alphabetic),
        Value::Array(items) => items.iter().any(has_words),
        Value::Object(fields) => fields.values().any(has_words),
        _ => false,
    }
}

/// Appends a line such as `author.name: Ada` for each value in a tree.
pub(super) fn flatten(path: &str, value: &Value, lines: &mut Vec<String>) {
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let text = match value {
        Value::Null => return,
        Value::Object(fields) => {
            return fields
                .iter()
                .for_each(|(key, value)| flatten(format!("{path}.{key}").trim_start_matches('.'), value, lines));
        }
        Value::Array(items) if items.is_empty() || items.iter().any(|item| item.is_object() || item.is_array()) => {
            return items.iter().for_each(|item| flatten(path, item, lines));
        }
        Value::Array(items) => items.iter().map(plain).collect::<Vec<_>>().join(", ").replace("\n, ", "\n"),
        scalar => plain(scalar),
    };
    lines.push(if path.is_empty() { text } else { format!("{path}: {text}") });
}

/// A name for each cell of a header, all different.
pub(super) fn column_names(cells: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    for (number, cell) in (1..).zip(cells) {
        let name = if cell.is_empty() { "column" } else { cell };
        names.push(if cell.is_empty() || names.contains(cell) { format!("{name}_{number}") } else { cell.clone() });
    }
    names
}

/// Whether a number ends with a zero that its value does not keep, as `1.10` does. Data frames write whole numbers as `1.0`.
pub(super) fn has_padded_fraction(number: &str) -> bool {
    let is_padded =
        |digits: &str| digits.len() > 1 && digits.ends_with('0') && digits.bytes().all(|c| c.is_ascii_digit());
    number.rsplit_once(['.', ',']).is_some_and(|(_, fraction)| is_padded(fraction))
}

/// Returns a number in decimal notation as JSON, unless that would change one of its digits.
pub(super) fn exact_number(text: &str) -> Option<Value> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (float, fraction) = (text.parse::<f64>().ok()?, fraction.trim_end_matches('0'));
    if fraction.is_empty() {
        return whole
            .parse::<i64>()
            .map(Value::from)
            .or(whole.parse::<u64>().map(Value::from))
            .ok()
            .or((float == 0.0).then(|| 0.into()));
    }
    let digits = |text: &str| text.trim_start_matches(['-', '0']).to_owned();
    (digits(&format!("{float:.0$}", fraction.len())) == digits(&format!("{whole}.{fraction}"))).then(|| float.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_all_digits_or_are_refused() {
        let json = |text| exact_number(text).map(|number| number.to_string());
        for (text, want) in
            [("7.00", "7"), ("9007199254740993", "9007199254740993"), ("-.50", "-0.5"), ("0.10000000000000001", "0.1")]
        {
            assert_eq!(json(text).as_deref(), Some(want));
        }
        assert_eq!((json("12345678901234567.89"), json("123456789012345678901234567890")), (None, None));
    }
}
