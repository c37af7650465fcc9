//! Finds the lines of text that stand between the horizontal lines of a table, whatever the order in which they are drawn.

use std::collections::BTreeSet;

use super::lines::Line;
use super::rules::{Rule, Rules};
use crate::import::table::is_caption;

/// The lines of one table begin and end within this many points of each other. Two that are closer form a double line.
const NEAR: f64 = 5.0;
/// A table is at least this many points wide.
const WIDTH_MIN: f64 = 100.0;
/// More lines of text between two rules are a map or a drawing.
const LINES_MAX: usize = 2_000;
/// A frame has at least this many amounts. Without any, a table is better read in the order of drawing.
const VALUES_MIN: usize = 4;

/// Gives the lines of each table the same frame number.
pub(super) fn mark(lines: &mut [Line], rules: &Rules) {
    let angles: BTreeSet<i32> = lines.iter().map(|line| line.angle).collect();
    for angle in angles {
        let mut rest = rules.unbroken_along(angle);
        rest.retain(|rule| rule.to - rule.from > WIDTH_MIN);
        // The widest lines come last and are taken first, because narrower ones may underline groups of columns.
        rest.sort_by(|a, b| (a.to - a.from).total_cmp(&(b.to - b.from)));
        while let Some(&widest) = rest.last() {
            let is_alike = |rule: &mut Rule| (rule.from - widest.from).abs().max((rule.to - widest.to).abs()) < NEAR;
            let mut alike: Vec<Rule> = rest.extract_if(.., is_alike).collect();
            alike.sort_by(|a, b| a.at.total_cmp(&b.at));
            alike.dedup_by(|next, kept| next.at - kept.at < NEAR);
            let bands: Vec<Vec<usize>> = alike.array_windows().map(|pair| band(lines, angle, pair)).collect();
            for bands in bands.split(Vec::is_empty) {
                mark_table(lines, bands);
            }
        }
    }
}

/// Returns the positions of the lines between two rules, or none if they cannot be a part of a table.
fn band(lines: &[Line], angle: i32, [top, bottom]: &[Rule; 2]) -> Vec<usize> {
    let is_between = |line: &Line| line.angle == angle && (top.at..bottom.at).contains(&(line.y - 0.3 * line.size));
    let touches = |at: &usize| is_between(&lines[*at]) && lines[*at].left() < top.to && top.from < lines[*at].right();
    let members: Vec<usize> = (0..lines.len()).filter(touches).collect();
    let own = || members.iter().map(|at| &lines[*at]);
    let is_foreign = |line: &Line| {
        let is_outside = line.left() < top.from - line.size || line.right() > top.to + line.size;
        is_outside || line.table.is_some() || line.frame.is_some() || is_caption(&line.text())
    };
    let is_prose = |line: &&Line| line.is_prose() && line.right() - line.left() > 0.4 * (top.to - top.from);
    let prose_count = own().filter(is_prose).count();
    if members.len() > LINES_MAX
        || own().any(is_foreign)
        || (prose_count > 1 && prose_count >= own().filter(|line| line.has_value()).count())
    {
        return Vec::new();
    }
    members
}

fn mark_table(lines: &mut [Line], bands: &[Vec<usize>]) {
    let is_divided = |band: &Vec<usize>| {
        let is_beside = |a: &Line, b: &Line| a.right() < b.left() && (a.y - b.y).abs() < a.size;
        band.iter().any(|a| lines[*a].cells.len() > 1 || band.iter().any(|b| is_beside(&lines[*a], &lines[*b])))
    };
    // A title above a second header begins another table.
    let has_values = |band: &Vec<usize>| band.iter().any(|at| lines[*at].has_value());
    let is_title =
        |[above, title, below]: &[Vec<usize>; 3]| has_values(above) && !is_divided(title) && !has_values(below);
    if let Some(at) = bands.array_windows().position(is_title) {
        mark_table(lines, &bands[..=at]);
        return mark_table(lines, &bands[at + 2..]);
    }
    // A title or a note may stand between two lines of the same width too.
    let (Some(first), Some(last)) = (bands.iter().position(is_divided), bands.iter().rposition(is_divided)) else {
        return;
    };
    let members = bands[first..=last].concat();
    if members.iter().flat_map(|at| &lines[*at].cells).filter(|cell| cell.is_value()).count() >= VALUES_MIN {
        members.iter().for_each(|at| lines[*at].frame = Some(members[0]));
    }
}
