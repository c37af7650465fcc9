//! Puts the values of form fields beside their labels. A page draws all its labels first, and the values only afterwards.

use hayro_interpret::kurbo::Rect;

use super::annotations::Field;
use super::glyphs::Glyph;

/// A label above a field is at most this many font sizes away from it.
const ABOVE_DISTANCE_MAX: f64 = 1.5;
/// The font size of a value that has no label.
const SIZE: f64 = 10.0;

/// Returns the glyphs of a page with one more for each field. A field without a label gets its own name as one.
pub(super) fn with_values(glyphs: Vec<Glyph>, mut fields: Vec<Field>) -> Vec<Glyph> {
    fields.sort_by(|a, b| a.bounds.x0.total_cmp(&b.bounds.x0));
    // Each glyph of the page has the middle one of three ranks, so that values can stand before and after it.
    let mut ranked = Vec::new();
    for Field { bounds, name, value, is_box } in fields {
        let text = format!(" {value} ");
        let beside = |at: usize| Glyph { text: text.clone(), x: bounds.x0, end: bounds.x1, ..glyphs[at] };
        ranked.push(if let Some(at) = left_of(&glyphs, bounds) {
            (3 * at + 2, beside(at))
        } else if let Some(at) = right_of(&glyphs, bounds).filter(|_| is_box) {
            (3 * at, beside(at))
        } else if let Some(at) = above(&glyphs, bounds) {
            (3 * at + 2, Glyph { x: glyphs[at].end, end: glyphs[at].end, ..beside(at) })
        } else {
            let (text, x, y) =
                (if name.is_empty() { text } else { format!(" {name}:{text}") }, bounds.x0, bounds.y0 + SIZE);
            (usize::MAX, Glyph { text, x, y, end: bounds.x1, size: SIZE, ..Glyph::default() })
        });
    }
    ranked.extend(glyphs.into_iter().enumerate().map(|(at, glyph)| (3 * at + 1, glyph)));
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, glyph)| glyph).collect()
}

fn visible(glyphs: &[Glyph]) -> impl Iterator<Item = (usize, &Glyph)> {
    glyphs.iter().enumerate().filter(|(_, glyph)| glyph.angle == 0 && !glyph.text.trim().is_empty())
}

fn level_with(glyphs: &[Glyph], field: Rect) -> impl Iterator<Item = (usize, &Glyph)> {
    visible(glyphs).filter(move |(_, glyph)| (field.y0..field.y1).contains(&(glyph.y - 0.3 * glyph.size)))
}

fn left_of(glyphs: &[Glyph], field: Rect) -> Option<usize> {
    let left = level_with(glyphs, field).filter(|(_, glyph)| glyph.x.midpoint(glyph.end) < field.x0);
    left.max_by(|a, b| a.1.x.total_cmp(&b.1.x)).map(|(at, _)| at)
}

fn right_of(glyphs: &[Glyph], field: Rect) -> Option<usize> {
    let right = level_with(glyphs, field).filter(|(_, glyph)| glyph.x > field.center().x);
    right.min_by(|a, b| a.1.x.total_cmp(&b.1.x)).map(|(at, _)| at)
}

/// Returns the last glyph of the nearest text above a field.
fn above(glyphs: &[Glyph], field: Rect) -> Option<usize> {
    let is_above = |glyph: &Glyph| {
        (field.x0..field.x1).contains(&glyph.end)
            && (-0.5..ABOVE_DISTANCE_MAX).contains(&((field.y0 - glyph.y) / glyph.size))
    };
    let (at, _) = visible(glyphs).filter(|(_, glyph)| is_above(glyph)).max_by(|a, b| a.1.y.total_cmp(&b.1.y))?;
    Some(at + glyphs[at..].windows(2).take_while(|pair| pair[0].is_followed_by(&pair[1])).count())
}
