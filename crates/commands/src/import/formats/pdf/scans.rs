//! Reads a scanned page with Tesseract. Its words come back as glyphs, so that paragraphs and tables are found as on other pages.

use std::io::{Seek, Write};
use std::process::Command;
use std::time::Duration;

use hayro_interpret::font::GlyphRun;
use hayro_interpret::hayro_syntax::page::Page;
use hayro_interpret::kurbo::{Affine, BezPath, Point, Rect};
use hayro_interpret::{
    BlendMode, ClipPath, Context, Device, DrawMode, DrawProps, Image, ImageData, ImageDrawProps, InterpreterCache,
    InterpreterSettings, SoftMask, TransformExt, interpret_page,
};

use super::glyphs::Glyph;
use crate::import::program;

pub(super) const PROGRAM: &str = "tesseract";
const DOTS_PER_INCH: f64 = 300.0;
const SIDE_PIXELS_MAX: f64 = 5000.0;
/// A line of which Tesseract is less sure, in percent, is usually a part of a picture.
const CONFIDENCE_MIN: f64 = 50.0;

pub(super) fn read(page: &Page, languages: Option<&str>, timeout: Duration) -> Result<Vec<Glyph>, String> {
    let (width, height) = page.render_dimensions();
    let scale = (DOTS_PER_INCH / 72.0).min(SIDE_PIXELS_MAX / f64::from(width.max(height)));
    let [width, height] = [width, height].map(|side| (f64::from(side) * scale).ceil().max(1.0) as usize);
    let (mut canvas, cache) =
        (Canvas { width, height, pixels: vec![u8::MAX; width * height] }, InterpreterCache::new());
    let (transform, bounds) = (Affine::scale(scale) * page.initial_transform(true).to_kurbo(), canvas.bounds());
    interpret_page(
        page,
        &mut Context::new(transform, bounds, &cache, page.xref(), InterpreterSettings::default()),
        &mut canvas,
    );
    if canvas.pixels.iter().all(|pixel| *pixel == canvas.pixels[0]) {
        return Ok(Vec::new());
    }
    let recognize = || {
        let mut picture = tempfile::tempfile()?;
        writeln!(picture, "P5 {width} {height} 255")?;
        picture.write_all(&canvas.pixels)?;
        picture.rewind()?;
        let mut command = Command::new(program::find(PROGRAM)?);
        command
            .args(["-", "-", "--dpi", &format!("{:.0}", 72.0 * scale)])
            .args(languages.iter().flat_map(|names| ["-l", names]));
        // Its threads wait for each other in busy loops, which is slow on a shared machine.
        command.args(["-c", "tessedit_create_tsv=1"]).env("OMP_THREAD_LIMIT", "1").stdin(picture);
        std::io::read_to_string(program::run(&mut command, timeout)?)
    };
    Ok(glyphs(&recognize().map_err(|error| format!("Tesseract cannot read it: {error}"))?, scale, height as f64))
}

struct Word<'a> {
    /// The numbers of its block, its paragraph and its line.
    line: [f64; 3],
    bounds: Rect,
    confidence: f64,
    text: &'a str,
}

fn glyphs(table: &str, scale: f64, page_height: f64) -> Vec<Glyph> {
    let word = |row| {
        let (numbers, text) = str::rsplit_once(row, '\t').filter(|(_, text)| !text.trim().is_empty())?;
        let numbers: Vec<f64> = numbers.split('\t').map(str::parse).collect::<Result<_, _>>().ok()?;
        let [_, _, block, paragraph, line, _, x, y, width, height, confidence] = numbers[..] else { return None };
        Some(Word { line: [block, paragraph, line], bounds: Rect::new(x, y, x + width, y + height), confidence, text })
    };
    let median = |mut values: Vec<f64>| {
        values.sort_by(f64::total_cmp);
        values.get(values.len() / 2).copied().unwrap_or_default()
    };
    let words: Vec<Word> = table.lines().filter_map(word).collect();
    let lines = words.chunk_by(|a, b| a.line == b.line);
    let lines: Vec<&[Word]> =
        lines.filter(|line| median(line.iter().map(|word| word.confidence).collect()) >= CONFIDENCE_MIN).collect();
    let height = |line: &[Word]| line.iter().map(|word| word.bounds.height()).fold(1.0, f64::max);
    let (usual, mut glyphs) = (median(lines.iter().map(|line| height(line)).collect()), Vec::new());
    for line in lines {
        // The height of a line depends on its letters, so only a large difference means another size.
        let size = 1.1 * if height(line) > 1.35 * usual { height(line) } else { usual } / scale;
        let y = median(line.iter().map(|word| word.bounds.y1).collect());
        let like =
            Glyph { y: y / scale, size, is_near_edge: !(0.2..0.8).contains(&(y / page_height)), ..Glyph::default() };
        for Word { bounds, text, .. } in line {
            glyphs.push(Glyph {
                text: format!("{text} "),
                x: bounds.x0 / scale,
                end: bounds.x1 / scale,
                ..like.clone()
            });
        }
    }
    glyphs
}

/// A gray picture of the images on a page. A scanner may store a page as strips, or as a mask over a background.
struct Canvas {
    width: usize,
    height: usize,
    pixels: Vec<u8>,
}

impl Canvas {
    fn bounds(&self) -> Rect {
        Rect::new(0.0, 0.0, self.width as f64, self.height as f64)
    }

    /// Lets `mix` change each pixel under an image, given the image's own value there. `place` maps the unit square to the image.
    fn paint(&mut self, place: Affine, (data, width, height): (&[u8], u32, u32), mix: impl Fn(u8, u8) -> u8) {
        let (width, height) = (width as usize, height as usize);
        let (channels, area) = (
            data.len() / (width * height).max(1),
            place.transform_rect_bbox(Rect::new(0.0, 0.0, 1.0, 1.0)).intersect(self.bounds()),
        );
        let inverse = Affine::scale_non_uniform(width as f64, height as f64) * place.inverse();
        for y in area.y0 as usize..(area.y1 as usize).min(self.height) {
            for x in area.x0 as usize..(area.x1 as usize).min(self.width) {
                let source = inverse * Point::new(x as f64 + 0.5, y as f64 + 0.5);
                let at = (source.y as usize).min(height - 1) * width + (source.x as usize).min(width - 1);
                let pixel = &mut self.pixels[y * self.width + x];
                // Green is the closest to the brightness.
                *pixel = data.get(at * channels + channels / 2).map_or(*pixel, |value| mix(*pixel, *value));
            }
        }
    }
}

impl<'a> Device<'a> for Canvas {
    fn draw_image(&mut self, image: Image<'a, '_>, props: ImageDrawProps<'a>) {
        let place = props.transform * Affine::scale_non_uniform(image.width().into(), image.height().into());
        let inked = |below: u8, opacity: u8| below.min(u8::MAX - opacity);
        match image {
            Image::Stencil(stencil) => {
                stencil.with_stencil(|mask, _| self.paint(place, (&mask.data, mask.width, mask.height), inked), None)
            }
            Image::Raster(raster) => raster.with_rgba(
                |image, mask| match (mask.filter(|mask| mask.width > image.width()), image) {
                    // A mask that is finer than its image has the shapes of the letters.
                    (Some(mask), _) => self.paint(place, (&mask.data, mask.width, mask.height), inked),
                    (_, ImageData::Rgb(image)) => self.paint(place, (&image.data, image.width, image.height), u8::min),
                    (_, ImageData::Luma(image)) => self.paint(place, (&image.data, image.width, image.height), u8::min),
                },
                None,
            ),
        }
    }

    fn draw_glyph_run(&mut self, _: &GlyphRun<'_, 'a>, _: DrawProps<'a>, _: &DrawMode) {}
    fn draw_path(&mut self, _: &BezPath, _: DrawProps<'a>, _: &DrawMode) {}
    fn push_clip_path(&mut self, _: &ClipPath) {}
    fn push_transparency_group(&mut self, _: f32, _: Option<SoftMask<'a>>, _: BlendMode, _: bool, _: bool) {}
    fn pop_clip(&mut self) {}
    fn pop_transparency_group(&mut self) {}
}
