//! Finds the lattices that the straight lines on a page form. Lengths are in points, and `y` grows downwards.

use hayro_interpret::kurbo::{BezPath, PathEl, PathSeg, Point, Rect};

/// Lines that are closer count as one, or as touching. A filled shape that is thinner counts as a line.
const NEAR: f64 = 3.0;
/// Groups of lines with the same columns are one table if at most a band for a title lies between them.
const BAND_MAX: f64 = 22.0;
/// More lines than these are a drawing. The limits apply before and after the parts of each line are joined.
const PARTS_MAX: usize = 50_000;
const RULES_MAX: usize = 1000;
const SLOTS_MAX: usize = 20_000;

/// A horizontal or vertical line. It lies `at` one coordinate, and runs along the other.
#[derive(Clone, Copy)]
pub(super) struct Rule {
    pub(super) at: f64,
    pub(super) from: f64,
    pub(super) to: f64,
}

impl Rule {
    fn reaches(&self, position: f64) -> bool {
        (self.from - NEAR..=self.to + NEAR).contains(&position)
    }
}

#[derive(Default)]
pub(super) struct Rules {
    horizontal: Vec<Rule>,
    vertical: Vec<Rule>,
}

impl Rules {
    pub(super) fn add_outline(&mut self, path: &BezPath) {
        for segment in path.segments() {
            if let PathSeg::Line(line) = segment {
                self.add(Rect::from_points(line.p0, line.p1));
            }
        }
    }

    pub(super) fn add_area(&mut self, path: &BezPath) {
        for shape in path.elements().chunk_by(|_, next| !matches!(next, PathEl::MoveTo(_))) {
            let corners = shape.iter().filter_map(PathEl::end_point).map(|point| Rect::from_points(point, point));
            corners.reduce(|all, one| all.union(one)).into_iter().for_each(|bounds| self.add(bounds));
        }
    }

    fn add(&mut self, bounds: Rect) {
        let (Rect { x0, y0, x1, y1 }, Point { x, y }) = (bounds, bounds.center());
        match (bounds.width() > NEAR, bounds.height() > NEAR) {
            _ if self.horizontal.len() + self.vertical.len() >= PARTS_MAX || !bounds.is_finite() => {}
            (true, false) => self.horizontal.push(Rule { at: y, from: x0, to: x1 }),
            (false, true) => self.vertical.push(Rule { at: x, from: y0, to: y1 }),
            _ => {}
        }
    }

    /// Returns the lines that run along text with this angle, in that text's coordinates.
    pub(super) fn along(&self, angle: i32) -> Vec<Rule> {
        let turned = |turn: fn(&Rule) -> Rule| self.vertical.iter().map(turn).collect();
        match angle {
            0 => self.horizontal.clone(),
            90 => turned(|rule| Rule { at: -rule.at, ..*rule }),
            -90 => turned(|rule| Rule { at: rule.at, from: -rule.to, to: -rule.from }),
            _ => Vec::new(),
        }
    }

    /// Like [`Rules::along`], but a line that has small gaps counts as one.
    pub(super) fn unbroken_along(&self, angle: i32) -> Vec<Rule> {
        joined(&self.along(angle), NEAR)
    }

    /// Joins the parts of each line, so that those of many pages can be kept. A small gap stays, because it may separate groups of columns.
    pub(super) fn compacted(&self) -> Rules {
        let compact = |parts| Some(joined(parts, 1.0)).filter(|rules| rules.len() <= RULES_MAX).unwrap_or_default();
        Rules { horizontal: compact(&self.horizontal), vertical: compact(&self.vertical) }
    }

    /// Returns a lattice for each group of lines that touch each other.
    pub(super) fn lattices(&self) -> Vec<Lattice> {
        let (mut rest, mut groups) = ([joined(&self.horizontal, NEAR), joined(&self.vertical, NEAR)], Vec::new());
        if rest.iter().any(|rules| rules.len() > RULES_MAX) {
            return Vec::new();
        }
        while let Some(first) = rest[0].pop() {
            let (mut group, mut stack) = ([Vec::new(), Vec::new()], vec![(0, first)]);
            while let Some((direction, rule)) = stack.pop() {
                let crossing =
                    rest[1 - direction].extract_if(.., |other| rule.reaches(other.at) && other.reaches(rule.at));
                stack.extend(crossing.map(|other| (1 - direction, other)));
                group[direction].push(rule);
            }
            // The groups are found from the bottom up.
            match groups.last_mut().filter(|below: &&mut Group| continues(below, &group) == Some(true)) {
                Some(below) => below.iter_mut().zip(group).for_each(|(rules, more)| rules.extend(more)),
                None if group[1].is_empty() => {}
                None => groups.push(group),
            }
        }
        groups.iter().filter_map(|[horizontal, vertical]| Lattice::new(horizontal, vertical)).collect()
    }
}

/// Horizontal and vertical lines.
type Group = [Vec<Rule>; 2];

fn continues(below: &Group, above: &Group) -> Option<bool> {
    let (lower, upper) = (borders(&below[1], &below[0])?, borders(&above[1], &above[0])?);
    let gap = borders(&below[0], &below[1])?.first()? - borders(&above[0], &above[1])?.last()?;
    let is_aligned = lower.len() == upper.len() && lower.iter().zip(upper).all(|(a, b)| (a - b).abs() <= NEAR);
    Some(is_aligned && (0.0..BAND_MAX).contains(&gap))
}

/// Joins the parts in which lines are drawn.
fn joined(parts: &[Rule], gap_max: f64) -> Vec<Rule> {
    let (mut parts, mut rules) = (parts.to_vec(), Vec::<Rule>::new());
    parts.sort_by(|a, b| a.at.total_cmp(&b.at));
    for level in parts.chunk_by_mut(|a, b| b.at - a.at <= NEAR) {
        let (at, first) = (level[0].at, rules.len());
        level.sort_by(|a, b| a.from.total_cmp(&b.from));
        for part in level {
            match rules[first..].last_mut() {
                Some(rule) if part.from <= rule.to + gap_max => rule.to = rule.to.max(part.to),
                _ => rules.push(Rule { at, ..*part }),
            }
        }
    }
    rules
}

/// Rows and columns of slots, which are numbered row by row. Slots without a line between them form one cell.
pub(super) struct Lattice {
    xs: Vec<f64>,
    ys: Vec<f64>,
    /// For each slot, the first slot of its cell.
    pub(super) owners: Vec<usize>,
}

impl Lattice {
    fn new(horizontal: &[Rule], vertical: &[Rule]) -> Option<Lattice> {
        let (xs, ys) = (borders(vertical, horizontal)?, borders(horizontal, vertical)?);
        if xs.len() < 3 || ys.len() < 3 || xs.len() * ys.len() > SLOTS_MAX {
            return None;
        }
        let is_drawn = |rules: &[Rule], at: f64, middle: f64| {
            rules.iter().any(|rule| (rule.at - at).abs() <= NEAR && (rule.from..=rule.to).contains(&middle))
        };
        let (width, mut owners) = (xs.len() - 1, Vec::new());
        for slot in 0..width * (ys.len() - 1) {
            let (row, column) = (slot / width, slot % width);
            owners.push(if column > 0 && !is_drawn(vertical, xs[column], ys[row].midpoint(ys[row + 1])) {
                owners[slot - 1]
            } else if row > 0 && !is_drawn(horizontal, ys[row], xs[column].midpoint(xs[column + 1])) {
                owners[slot - width]
            } else {
                slot
            });
        }
        Some(Lattice { xs, ys, owners })
    }

    pub(super) fn width(&self) -> usize {
        self.xs.len() - 1
    }

    /// Whether a column has room for text, and a cell of its own in each row.
    pub(super) fn is_column(&self, column: usize) -> bool {
        self.xs[column + 1] - self.xs[column] > 5.0 * NEAR
            && self.owners.iter().skip(column).step_by(self.width()).all(|owner| owner % self.width() == column)
    }

    /// Returns the first slot of the cell that contains a point.
    pub(super) fn cell_at(&self, point: Point) -> Option<usize> {
        let index = |borders: &[f64], at: f64| {
            borders.partition_point(|border| *border <= at).checked_sub(1).filter(|index| index + 1 < borders.len())
        };
        Some(self.owners[index(&self.ys, point.y)? * self.width() + index(&self.xs, point.x)?])
    }
}

/// The positions of some lines. A table without a frame ends where the crossing lines do.
fn borders(rules: &[Rule], crossing: &[Rule]) -> Option<Vec<f64>> {
    let first = crossing.iter().map(|rule| rule.from).reduce(f64::min)?;
    let last = crossing.iter().map(|rule| rule.to).reduce(f64::max)?;
    let mut borders: Vec<f64> = rules.iter().map(|rule| rule.at).chain([first, last]).collect();
    borders.sort_by(f64::total_cmp);
    borders.dedup_by(|next, kept| *next - *kept <= NEAR);
    Some(borders)
}
