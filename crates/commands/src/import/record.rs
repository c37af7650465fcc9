//! What people know a row by, apart from its text: its name, and short values such as an article number or a brand.

use serde_json::{Map, Value};

use super::passages::normalized;

/// The columns that hold the name of a record, the best first. They are compared without case and punctuation.
const NAME_COLUMNS: [&str; 8] =
    ["name", "productname", "itemname", "displayname", "fullname", "product", "subject", "headline"];
/// The last word in the name of a column whose numbers are labels and not quantities.
const LABEL_COLUMNS: &str =
    "sku id code number no nr isbn ean upc gtin zip version release revision section chapter clause";
/// A longer value is no keyword.
const KEYWORD_BYTES_MAX: usize = 256;

/// The name of a record, if it has one.
pub(super) fn name(row: &Map<String, Value>) -> Option<String> {
    let is_named = |column: &str, name: &str| words(column).concat() == name;
    let value = |name: &&str| row.iter().find(|(column, _)| is_named(column, name))?.1.as_str();
    let name = NAME_COLUMNS.iter().filter_map(value).find(|name| name.len() <= KEYWORD_BYTES_MAX)?;
    Some(normalized(name).trim().to_owned()).filter(|name| !name.is_empty())
}

/// Whether a number in this column names something, so that people search for it and its spelling matters.
pub(super) fn holds_labels(column: &str) -> bool {
    // A plain `id` usually just counts the rows.
    !column.eq_ignore_ascii_case("id") && ends_with_one_of(column, LABEL_COLUMNS)
}

/// Whether the last word in the name of a column is in a list of words.
pub(super) fn ends_with_one_of(column: &str, list: &str) -> bool {
    words(column).last().is_some_and(|last| list.split(' ').any(|word| word == last))
}

/// The short values that a search by words should find.
pub(super) fn keywords(row: &Map<String, Value>) -> Vec<String> {
    values(row).into_iter().filter(|value| value.len() <= KEYWORD_BYTES_MAX).collect()
}

/// All texts and labels in a row, at any depth. Quantities, dates and links are left out: they change often, and nobody
/// searches for them as words.
pub(super) fn values(row: &Map<String, Value>) -> Vec<String> {
    fn of(column: &str, value: &Value) -> Vec<String> {
        let is_date = |text: &str| text.get(..10).is_some_and(is_iso_date);
        match value {
            Value::String(text) if !is_date(text) && !is_link(text) => vec![normalized(text).trim().to_owned()],
            Value::Number(number) if holds_labels(column) => vec![number.to_string()],
            Value::Array(items) => items.iter().flat_map(|item| of(column, item)).collect(),
            Value::Object(fields) => values(fields),
            _ => Vec::new(),
        }
    }
    row.iter()
        .flat_map(|(column, value)| of(column, value))
        .filter(|text| text.contains(char::is_alphanumeric))
        .collect()
}

fn is_iso_date(text: &str) -> bool {
    text.as_bytes()[4] == b'-' && text.parse::<jiff::civil::Date>().is_ok()
}

fn is_link(text: &str) -> bool {
    text.contains("://") && !text.contains(' ')
}

/// The words of a name such as `Product Name`, `product_name` or `productName`, in lower case.
fn words(column: &str) -> Vec<String> {
    let (mut spaced, mut previous) = (String::new(), ' ');
    for c in column.chars() {
        spaced.extend((previous.is_lowercase() && c.is_uppercase()).then_some(' '));
        spaced.push(if c.is_alphanumeric() { c } else { ' ' });
        previous = c;
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_and_labels_are_told_from_quantities() {
        let row = json!({
            "Product Name": "Kettle", "id": 7, "orderNo": 1042, "price": 30, "since": "2024-02-01T10:00:00",
            "more": { "sku": "AB-1", "tags": ["red"], "url": "https://example.org/a" },
        });
        let row = row.as_object().unwrap();
        assert_eq!(name(row).as_deref(), Some("Kettle"));
        assert_eq!(keywords(row), ["Kettle", "AB-1", "red", "1042"]);
    }
}
