//! Makes the numbers that a model takes of an image: decoded, resized, cropped and normalized.

use std::io::Cursor;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use image::imageops::{self, FilterType};
use image::{DynamicImage, ImageDecoder, ImageReader, ImageResult, Limits, RgbImage};
use serde::Deserialize;

use crate::Error;

/// A small file may decode to a huge image. This is enough for 50 megapixels.
const DECODED_BYTES_MAX: u64 = 200 << 20;
/// Of a longer image only the middle is resized: its ends would be cropped anyway.
const ASPECT_RATIO_MAX: u32 = 8;

/// `preprocessor_config.json`.
#[derive(Deserialize)]
pub(super) struct Preprocessor {
    size: Size,
    pub(super) crop_size: Crop,
    image_mean: [f32; 3],
    image_std: [f32; 3],
}

#[derive(Deserialize)]
struct Size {
    shortest_edge: u32,
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Crop {
    pub(super) width: u32,
    pub(super) height: u32,
}

impl Preprocessor {
    /// The image, given in Base64 or as a data URL, as rows of square patches. Each has its red, green and blue in turn.
    pub(super) fn patches(&self, encoded: &str, side: u32) -> Result<Vec<f32>, Error> {
        let Crop { width, height } = self.crop_size;
        let image = middle(&self.resized(&decoded(encoded)?), width, height);
        if image.dimensions() != (width, height) {
            return Err(Error::failed("its crop size is larger than its resize size"));
        }
        let mut values = Vec::with_capacity(image.len());
        for (top, left) in grid(height / side, width / side) {
            for (color, (mean, deviation)) in self.image_mean.iter().zip(self.image_std).enumerate() {
                let value = |(y, x)| image.get_pixel(left * side + x, top * side + y)[color];
                values.extend(grid(side, side).map(|at| (f32::from(value(at)) / 255.0 - mean) / deviation));
            }
        }
        Ok(values)
    }

    fn resized(&self, image: &RgbImage) -> RgbImage {
        let shortest = image.width().min(image.height()).max(1);
        let longest = shortest.saturating_mul(ASPECT_RATIO_MAX);
        let image = middle(image, longest, longest);
        let scaled = |edge: u32| (u64::from(edge) * u64::from(self.size.shortest_edge) / u64::from(shortest)) as u32;
        imageops::resize(&image, scaled(image.width()), scaled(image.height()), FilterType::CatmullRom)
    }
}

/// Row and column of each cell, row by row.
pub(super) fn grid(rows: u32, columns: u32) -> impl Iterator<Item = (u32, u32)> {
    (0..rows).flat_map(move |row| (0..columns).map(move |column| (row, column)))
}

/// At most so much of an image.
fn middle(image: &RgbImage, width: u32, height: u32) -> RgbImage {
    let (left, top) = (image.width().saturating_sub(width) / 2, image.height().saturating_sub(height) / 2);
    imageops::crop_imm(image, left, top, width, height).to_image()
}

fn decoded(encoded: &str) -> Result<RgbImage, Error> {
    let refused = |why: &dyn std::fmt::Display| {
        Error::Input(format!("an image must be a PNG, JPEG or WebP file in Base64; URLs are not fetched: {why}"))
    };
    let text = encoded.split_once(";base64,").map_or(encoded, |(_, text)| text);
    let text: String = text.split_ascii_whitespace().collect();
    let file = STANDARD_NO_PAD.decode(text.trim_end_matches('=')).map_err(|error| refused(&error))?;
    upright(&file).map(DynamicImage::into_rgb8).map_err(|error| refused(&error))
}

/// Turned as its EXIF data say: cameras store the sensor's rows.
fn upright(file: &[u8]) -> ImageResult<DynamicImage> {
    let mut limits = Limits::default();
    limits.max_alloc = Some(DECODED_BYTES_MAX);
    let mut reader = ImageReader::new(Cursor::new(file)).with_guessed_format()?;
    reader.limits(limits.clone());
    let mut decoder = reader.into_decoder()?;
    limits.reserve(decoder.total_bytes())?;
    let orientation = decoder.orientation()?;
    let mut image = DynamicImage::from_decoder(decoder)?;
    image.apply_orientation(orientation);
    Ok(image)
}
