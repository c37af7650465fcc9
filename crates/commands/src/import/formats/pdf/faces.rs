//! Measures how bold and how slanted a font is. Names and declared styles are often missing or wrong, so it looks at the outlines.

use std::collections::HashMap;

use hayro_interpret::font::{Glyph, GlyphIdentifier, GlyphRun};
use hayro_interpret::kurbo::{BezPath, ParamCurve, Shape};

const GLYPHS_MEASURED: usize = 12;

/// Both are 0 if the glyphs have no outlines.
#[derive(Clone, Copy, Default)]
pub(super) struct Face {
    /// The mean thickness of the strokes, in font sizes.
    pub(super) weight: f64,
    /// How far the upright strokes lean to the right, for each unit of their height.
    pub(super) slant: f64,
}

/// The glyphs that have been measured.
#[derive(Default)]
pub(super) struct Faces(HashMap<GlyphIdentifier, Face>);

impl Faces {
    pub(super) fn of(&mut self, run: &GlyphRun) -> Face {
        let (mut sum, mut count) = (Face::default(), 0.0_f64);
        for glyph in run.glyphs().iter().take(GLYPHS_MEASURED) {
            let Glyph::Outline(glyph) = &**glyph else { continue };
            let face = self.0.entry(glyph.identifier()).or_insert_with(|| measure(&glyph.outline()));
            sum = Face { weight: sum.weight + face.weight, slant: sum.slant + face.slant };
            count += f64::from(face.weight > 0.0);
        }
        Face { weight: sum.weight / count.max(1.0), slant: sum.slant / count.max(1.0) }
    }
}

/// Outlines are in thousandths of the font size.
fn measure(outline: &BezPath) -> Face {
    let (mut length, mut lean, mut height) = (0.0_f64, 0.0, 0.0_f64);
    for segment in outline.segments() {
        for step in (0..4).map(|at| segment.eval(f64::from(at + 1) / 4.0) - segment.eval(f64::from(at) / 4.0)) {
            length += step.length();
            if step.y.abs() > 1.5 * step.x.abs() {
                (lean, height) = (lean + step.x * step.y.signum(), height + step.y.abs());
            }
        }
    }
    // A stroke has two sides.
    Face { weight: 2.0 * outline.area().abs() / length.max(1.0) / 1000.0, slant: lean / height.max(1.0) }
}
