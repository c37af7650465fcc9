//! Reads the comments of a page and the values of its form fields.

use hayro_interpret::hayro_syntax::object::{self, Array, Dict, Name, Object};
use hayro_interpret::hayro_syntax::page::Page;
use hayro_interpret::kurbo::Rect;
use hayro_interpret::{RectExt, TransformExt};

use super::unicode::text_string;

/// The flags of an annotation that is not shown.
const HIDDEN: u32 = 1 << 1 | 1 << 5;
/// The flags of a field.
const PASSWORD: u32 = 1 << 13;
const PUSH_BUTTON: u32 = 1 << 16;
/// Fields may be each other's parents.
const ANCESTORS_MAX: usize = 16;
const UNCHECKED: &str = "☐";

pub(super) struct Field {
    pub(super) bounds: Rect,
    pub(super) name: String,
    pub(super) value: String,
    /// Whether it is a check box or a radio button, whose label may follow it.
    pub(super) is_box: bool,
}

fn shown<'a>(page: &Page<'a>) -> impl Iterator<Item = Dict<'a>> {
    let all = page.raw().get::<Array>("Annots").unwrap_or_default().iter::<Object>();
    all.filter_map(Object::into_dict).filter(|annotation| annotation.get::<u32>("F").unwrap_or(0) & HIDDEN == 0)
}

fn has_name(dict: &Dict, key: &str, names: &[&str]) -> bool {
    dict.get::<Name>(key).is_some_and(|name| names.contains(&name.as_str()))
}

pub(super) fn comments(page: &Page) -> Vec<String> {
    let is_comment = |annotation: &Dict| {
        // A text box with an appearance is drawn, and so is read with the page.
        let is_drawn = has_name(annotation, "Subtype", &["FreeText"]) && annotation.contains_key("AP");
        !is_drawn && !has_name(annotation, "Subtype", &["Link", "Widget", "Popup"])
    };
    let texts = shown(page).filter(is_comment).filter_map(|annotation| Some(text_string(&annotation.get("Contents")?)));
    texts.filter(|text| !text.trim().is_empty()).map(|text| text.replace("\r\n", "\n").replace('\r', "\n")).collect()
}

/// Returns the fields that have a value. An unchecked box has one only on a page where something is filled in.
pub(super) fn fields(page: &Page) -> Vec<Field> {
    let widgets = shown(page).filter(|annotation| has_name(annotation, "Subtype", &["Widget"]));
    let fields: Vec<Field> = widgets.filter_map(|widget| field(page, widget)).collect();
    if fields.iter().all(|field| field.value == UNCHECKED) { Vec::new() } else { fields }
}

fn field(page: &Page, widget: Dict) -> Option<Field> {
    let bounds =
        page.initial_transform(true).to_kurbo().transform_rect_bbox(widget.get::<object::Rect>("Rect")?.to_kurbo());
    let line: Vec<Dict> =
        std::iter::successors(Some(widget), |field| field.get("Parent")).take(ANCESTORS_MAX).collect();
    let inherited = |key: &str| line.iter().find_map(|field| field.get::<Object>(key));
    let flags = line.iter().find_map(|field| field.get::<u32>("Ff")).unwrap_or(0);
    if flags & (PASSWORD | PUSH_BUTTON) != 0 {
        return None;
    }
    let is_box = line.iter().any(|field| has_name(field, "FT", &["Btn"]));
    let value = if is_box {
        let state = line[0].get::<Name>("AS").or_else(|| inherited("V")?.into_name());
        if state.is_some_and(|state| !["", "Off"].contains(&state.as_str())) { "☒" } else { UNCHECKED }.to_owned()
    } else {
        // An option of a list may be a pair of the value and the text that is shown for it.
        let options = inherited("Opt").and_then(Object::into_array).unwrap_or_default();
        let options: Vec<Vec<String>> = options.iter::<Object>().map(strings).collect();
        let shown = |value| {
            options
                .iter()
                .find(|pair| pair.first() == Some(&value))
                .and_then(|pair| pair.last().cloned())
                .unwrap_or(value)
        };
        strings(inherited("V")?).into_iter().map(shown).collect::<Vec<_>>().join(", ")
    };
    let name = inherited("TU").or_else(|| inherited("T")).map(strings).unwrap_or_default().concat();
    (!value.trim().is_empty()).then_some(Field { bounds, name, value, is_box })
}

fn strings(object: Object) -> Vec<String> {
    match object {
        Object::String(text) => vec![text_string(&text)],
        Object::Array(texts) => texts.iter::<object::String>().map(|text| text_string(&text)).collect(),
        _ => Vec::new(),
    }
}
