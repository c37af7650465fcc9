//! Interprets a page, and records its glyphs and lines instead of painting them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hayro_interpret::font::{self, GlyphRun};
use hayro_interpret::hayro_cmap::WritingMode;
use hayro_interpret::hayro_syntax::Pdf;
use hayro_interpret::hayro_syntax::object::{Array, Dict, ObjectIdentifier, Stream};
use hayro_interpret::hayro_syntax::page::Page;
use hayro_interpret::kurbo::{BezPath, Rect, Vec2};
use hayro_interpret::{
    BlendMode, ClipPath, Context, Device, DrawMode, DrawProps, Image, ImageDrawProps, InterpreterCache,
    InterpreterSettings, InterpreterWarning, RenderContent, SoftMask, TransformExt, interpret_page,
};

use super::annotations::Field;
use super::faces::{Face, Faces};
use super::rules::Rules;
use super::tags::Tags;
use super::unicode::{Unicode, text_string};

/// Glyph coordinates are in thousandths of the font size.
const EM: f64 = 1000.0;

/// Programs imitate bold type by also drawing the outlines, which is about this much heavier.
const OUTLINED: f64 = 1.5;
/// A figure may be a whole other page of which only a part is shown.
pub(super) const CLIPPED: i32 = 720;

/// A glyph on a page that is turned so that its text runs to the right. Lengths are in points, and `y` grows downwards.
#[derive(Clone, Default)]
pub(super) struct Glyph {
    pub(super) text: String,
    /// The angle of that turn in degrees. [`CLIPPED`] is added if the glyph is cut away, so that it never joins visible text.
    pub(super) angle: i32,
    pub(super) x: f64,
    pub(super) y: f64,
    pub(super) end: f64,
    pub(super) size: f64,
    /// Whether it is upright, and in the top or bottom part of the page.
    pub(super) is_near_edge: bool,
    pub(super) face: Face,
    /// The level of the heading that the document's tags put it in.
    pub(super) level: Option<u8>,
}

impl Glyph {
    /// Whether another glyph is the next on the same line, at most a wide space away.
    pub(super) fn is_followed_by(&self, next: &Glyph) -> bool {
        self.angle == next.angle && (next.y - self.y).abs() < 0.6 * self.size && (next.x - self.end).abs() < self.size
    }
}

#[derive(Default)]
pub(super) struct Drawn {
    pub(super) rules: Rules,
    pub(super) has_text_outside: bool,
    pub(super) glyphs: Vec<Glyph>,
    pub(super) has_unknown_glyphs: bool,
    /// The area of its images, as a share of the page.
    pub(super) image_share: f64,
    pub(super) damage: Option<&'static str>,
}

pub(super) struct Interpreter<'a> {
    cache: InterpreterCache<'a>,
    unicode: Unicode<'a>,
    bounds: Rect,
    drawn: Drawn,
    marked: Vec<Marked>,
    /// The bounds of the open clipping paths, each within those before it.
    clips: Vec<Rect>,
    faces: Faces,
    tags: Tags,
    page: Option<ObjectIdentifier>,
}

/// An open sequence of marked content.
struct Marked {
    /// A text that replaces the glyphs from some position on.
    replacement: Option<(usize, String)>,
    level: Option<u8>,
}

impl<'a> Interpreter<'a> {
    pub(super) fn new(pdf: &'a Pdf, tags: Tags) -> Interpreter<'a> {
        let (cache, unicode) = (InterpreterCache::new(), Unicode::new(pdf));
        let (drawn, marked, clips, faces) = Default::default();
        Interpreter { cache, unicode, bounds: Rect::ZERO, drawn, marked, clips, faces, tags, page: None }
    }

    /// Leaves out what the given fields draw, because their values are known.
    pub(super) fn draw(&mut self, page: &Page<'a>, fields: &[Field]) -> Drawn {
        let ((width, height), lacks_font) = (page.render_dimensions(), Arc::new(AtomicBool::new(false)));
        (self.drawn, self.marked, self.clips) = Default::default();
        (self.bounds, self.page) = (Rect::new(0.0, 0.0, width.into(), height.into()), page.raw().obj_id());
        let flag = Arc::clone(&lacks_font);
        let warn =
            move |warning| _ = flag.fetch_or(matches!(warning, InterpreterWarning::UnsupportedFont), Ordering::Relaxed);
        let settings = InterpreterSettings { warning_sink: Arc::new(warn), ..InterpreterSettings::default() };
        self.interpret(page, InterpreterSettings { render_content: RenderContent::PAGE, ..settings.clone() });
        let (count, rules) = (self.drawn.glyphs.len(), std::mem::take(&mut self.drawn.rules));
        self.marked.clear();
        self.interpret(page, InterpreterSettings { render_content: RenderContent::ANNOTATIONS, ..settings });
        let mut added = self.drawn.glyphs.split_off(count);
        added.retain(|glyph| !fields.iter().any(|field| field.bounds.inflate(1.0, 1.0).contains((glyph.x, glyph.y))));
        self.drawn.glyphs.extend(added);
        let damage = match lacks_font.load(Ordering::Relaxed) {
            true => Some("one of its fonts cannot be read"),
            false => (!has_all_streams(page)).then_some("its content cannot be decoded"),
        };
        Drawn { damage, rules, ..std::mem::take(&mut self.drawn) }
    }

    fn interpret(&mut self, page: &Page<'a>, settings: InterpreterSettings) {
        let mut context =
            Context::new(page.initial_transform(true).to_kurbo(), self.bounds, &self.cache, page.xref(), settings);
        interpret_page(page, &mut context, self);
    }
}

/// The library silently skips the streams that it cannot decode.
fn has_all_streams(page: &Page) -> bool {
    match page.raw().get::<Array>("Contents") {
        Some(parts) => parts.iter::<Stream>().filter(|part| part.decoded().is_ok()).count() == parts.raw_iter().count(),
        None => page.page_stream().is_some() || page.raw().get_ref("Contents").is_none(),
    }
}

fn advance(glyph: &font::Glyph) -> f64 {
    let width = match glyph {
        font::Glyph::Outline(glyph) => glyph.advance_width(),
        font::Glyph::Type3(glyph) => glyph.advance_width(),
    };
    width.map_or(EM / 2.0, f64::from)
}

impl<'a> Device<'a> for Interpreter<'a> {
    fn draw_glyph_run(&mut self, run: &GlyphRun<'_, 'a>, props: DrawProps<'a>, mode: &DrawMode) {
        let Some(first) = run.glyphs().first() else { return };
        // A substitute font is stretched glyph by glyph, which is not part of the advance.
        let is_stretched =
            run.glyphs().iter().any(|glyph| glyph.transform().as_coeffs()[..2] != first.transform().as_coeffs()[..2]);
        // A Type 3 font may have any scale, so its size has to be estimated from its widths.
        let mean = run.glyphs().iter().map(|glyph| advance(glyph).abs()).sum::<f64>() / run.glyphs().len() as f64;
        let has_own_scale =
            matches!(**first, font::Glyph::Type3(_)) && mean > 0.0 && !(0.2 * EM..1.5 * EM).contains(&mean);
        let is_replaced = self.marked.iter().any(|marked| marked.replacement.is_some());
        let (face, level) = (self.faces.of(run), self.marked.iter().find_map(|marked| marked.level));
        let origins = run.glyphs().iter().map(|glyph| (props.transform * glyph.transform()).translation().to_point());
        let is_run_visible = origins.clone().any(|origin| self.bounds.contains(origin));
        let is_outside = |clip: &Rect| !origins.clone().any(|origin| clip.inflate(12.0, 12.0).contains(origin));
        let turn = if is_run_visible && self.clips.last().is_some_and(is_outside) { CLIPPED } else { 0 };
        let start = self.drawn.glyphs.len();
        for glyph in run.glyphs() {
            let [a, b, c, d, x, y] = (props.transform * glyph.transform()).as_coeffs();
            let (right, up, origin) = (Vec2::new(a, b), Vec2::new(c, d), Vec2::new(x, y));
            let size = up.length() * if has_own_scale { 2.0 * mean } else { EM };
            let (along, width) = match run.writing_mode() {
                WritingMode::Vertical => (-up.normalize(), size),
                WritingMode::Horizontal => {
                    (right.normalize(), advance(glyph) * if is_stretched { up } else { right }.length())
                }
            };
            if !along.is_finite() {
                continue;
            }
            let (text, angle) = (self.unicode.of(glyph), turn + along.atan2().to_degrees().round() as i32);
            let (is_unknown, text) = (text.is_none(), text.unwrap_or_else(|| " ".to_owned()));
            let is_near_edge = angle == 0 && !(0.2..0.8).contains(&(y / self.bounds.height()));
            let (x, y) = (along.dot(origin), along.cross(origin));
            let glyph = Glyph { text, angle, x, y, end: x + width, size, is_near_edge, face, level };
            // A line that runs over the edge of the page is kept whole.
            let is_within = |margin: f64| self.bounds.inflate(margin, size).contains(origin.to_point());
            let is_overflow =
                is_run_visible || self.drawn.glyphs.last().is_some_and(|last| last.is_followed_by(&glyph));
            if is_within(size) || (is_overflow && is_within(self.bounds.width())) {
                self.drawn.has_unknown_glyphs |= is_unknown && !is_replaced;
                self.drawn.glyphs.push(glyph);
            } else {
                self.drawn.has_text_outside |= !glyph.text.trim().is_empty();
            }
        }
        if matches!(mode, DrawMode::Stroke(_)) {
            let (earlier, outlined) = self.drawn.glyphs.split_at_mut(start);
            let pairs = earlier.iter_mut().rev().zip(outlined.iter().rev());
            pairs.filter(|(a, b)| (a.x, a.y) == (b.x, b.y)).for_each(|(filled, _)| filled.face.weight *= OUTLINED);
        }
    }

    fn begin_marked_content(&mut self, _: &[u8], properties: Option<&Dict<'_>>) {
        let actual = properties.and_then(|properties| properties.get("ActualText"));
        let level = properties.and_then(|properties| self.tags.get(&(self.page?, properties.get("MCID")?)).copied());
        self.marked
            .push(Marked { replacement: actual.map(|text| (self.drawn.glyphs.len(), text_string(&text))), level });
    }

    fn end_marked_content(&mut self) {
        let Some((start, text)) = self.marked.pop().and_then(|marked| marked.replacement) else { return };
        let replaced = self.drawn.glyphs.split_off(start);
        let whole =
            replaced.into_iter().reduce(|all, one| Glyph { x: all.x.min(one.x), end: all.end.max(one.end), ..all });
        self.drawn.glyphs.extend(whole.map(|glyph| Glyph { text, ..glyph }));
    }

    fn draw_image(&mut self, image: Image<'a, '_>, props: ImageDrawProps<'a>) {
        let area = props.transform.determinant().abs() * f64::from(image.width()) * f64::from(image.height());
        self.drawn.image_share += area / self.bounds.area();
    }

    fn draw_path(&mut self, path: &BezPath, props: DrawProps<'a>, mode: &DrawMode) {
        match mode {
            DrawMode::Fill(_) => self.drawn.rules.add_area(&(props.transform * path)),
            DrawMode::Stroke(_) | DrawMode::FillAndStroke(..) => {
                self.drawn.rules.add_outline(&(props.transform * path))
            }
            DrawMode::Invisible => {}
        }
    }

    fn push_clip_path(&mut self, clip: &ClipPath) {
        let bounds = clip.path.control_box();
        self.clips.push(self.clips.last().map_or(bounds, |outer| outer.intersect(bounds)));
    }

    fn pop_clip(&mut self) {
        self.clips.pop();
    }

    fn push_transparency_group(&mut self, _: f32, _: Option<SoftMask<'a>>, _: BlendMode, _: bool, _: bool) {}
    fn pop_transparency_group(&mut self) {}
}
