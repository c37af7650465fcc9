//! Geo points: the distinct ones in a dictionary, in Z-order (Morton order), in which most points of a box are near each other.

use std::ops::RangeInclusive;

use quiver_model::geo::{EARTH_RADIUS_M, GeoBox, GeoPoint, GeoPolygon, GeoRadius};
use roaring::RoaringBitmap;

use super::dictionary::union;
use super::lookup::{Lookup, Value};
use crate::index::checkpoint::array;
use crate::index::pager::Placement;

/// Degrees (about a centimetre) by which boxes are enlarged, so that rounding never excludes what the exact test would
/// accept.
const MARGIN_DEGREES: f64 = 1e-7;
/// A box is covered by up to so many squares of the grid, each of which is one range in Z-order.
const SQUARES_MAX: u64 = 64;
/// The bits of a code that are of the longitude.
const LON_BITS: u64 = 0x5555_5555_5555_5555;

#[derive(Debug)]
pub(super) struct GeoIndex {
    pub(super) lookup: Lookup<GeoPoint>,
}

/// A shape of a condition.
enum Shape<'a> {
    Radius(&'a GeoRadius),
    Box(&'a GeoBox),
    Polygon(&'a GeoPolygon),
}

/// A box on the grid of 2^32 by 2^32 cells: its first and its last cell, by longitude and latitude.
struct Envelope([u64; 2], [u64; 2]);

impl Value for GeoPoint {
    type Borrowed = GeoPoint;
    fn encode(point: &GeoPoint) -> impl AsRef<[u8]> {
        let words = [z_code(cell(point.lon, point.lat)), point.lon.to_bits(), point.lat.to_bits()];
        array::<24>(words.map(u64::to_be_bytes).as_flattened())
    }
    fn decode(bytes: &[u8]) -> GeoPoint {
        let [lon, lat] = [8, 16].map(|at| f64::from_be_bytes(array(bytes.get(at..).unwrap_or_default())));
        GeoPoint { lon, lat }
    }
}

fn cell(lon: f64, lat: f64) -> [u64; 2] {
    // The cast saturates.
    [lon / 360.0, lat / 180.0].map(|share| u64::from(((share + 0.5) * f64::from(u32::MAX)) as u32))
}

/// The bits of longitude and latitude in turns.
fn z_code([lon, lat]: [u64; 2]) -> u64 {
    // Each step moves the upper halves of groups of bits away from the lower ones.
    let step = |bits: u64, shift: u32| (bits | bits << shift) & (u64::MAX / ((1 << shift) + 1));
    let spread = |bits| [16, 8, 4, 2, 1].into_iter().fold(bits, step);
    spread(lon) | spread(lat) << 1
}

impl Envelope {
    /// Ranges of codes that together have its cells.
    fn ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        let Envelope(first, last) = *self;
        let side = move |axis: usize, shift: u32| first[axis] >> shift..=last[axis] >> shift;
        let len = |side: RangeInclusive<u64>| (side.end() + 1).saturating_sub(*side.start());
        let fits = |shift: &u32| len(side(0, *shift)).saturating_mul(len(side(1, *shift))) <= SQUARES_MAX;
        let shift = (0..u32::BITS).find(fits).unwrap_or_default();
        let squares = side(0, shift).flat_map(move |lon| side(1, shift).map(move |lat| z_code([lon, lat])));
        squares.map(move |code| code << (2 * shift)..=code << (2 * shift) | ((1 << (2 * shift)) - 1))
    }

    /// Whether it has the cell with a code.
    fn test(&self) -> impl Fn(u64) -> bool + use<> {
        let (first, last) = (z_code(self.0), z_code(self.1));
        move |code| [LON_BITS, !LON_BITS].iter().all(|bits| (first & bits..=last & bits).contains(&(code & bits)))
    }
}

impl GeoIndex {
    pub(super) fn new(placement: &Placement) -> GeoIndex {
        GeoIndex { lookup: Lookup::new(placement) }
    }

    pub(super) fn in_radius(&self, radius: &GeoRadius, within: &RoaringBitmap) -> RoaringBitmap {
        self.inside(&Shape::Radius(radius), within)
    }

    pub(super) fn in_box(&self, bounds: &GeoBox, within: &RoaringBitmap) -> RoaringBitmap {
        self.inside(&Shape::Box(bounds), within)
    }

    pub(super) fn in_polygon(&self, polygon: &GeoPolygon, within: &RoaringBitmap) -> RoaringBitmap {
        self.inside(&Shape::Polygon(polygon), within)
    }

    /// Slots among `within` with a point inside: by the dictionary, or one by one if `within` is small.
    fn inside(&self, shape: &Shape<'_>, within: &RoaringBitmap) -> RoaringBitmap {
        /// Visiting a point in the dictionary costs about as much as looking one up by its slot.
        const FEW: u64 = 1_024;
        let is_inside = |point: &GeoPoint| match shape {
            Shape::Radius(radius) => radius.contains(point),
            Shape::Box(bounds) => bounds.contains(point),
            Shape::Polygon(polygon) => polygon.contains(point),
        };
        if within.len() <= FEW {
            let has_one = |slot: &u32| self.lookup.keys_of(*slot).any(|point| is_inside(&point));
            return within.iter().filter(has_one).collect();
        }
        let (mut inside, dictionary) = (RoaringBitmap::new(), &self.lookup.dictionary);
        for envelope in shape.envelopes() {
            let (near, has) = (envelope.ranges().flat_map(|codes| dictionary.with_prefixes(&codes)), envelope.test());
            let passing = near.filter(|pair| has(pair.key) && is_inside(&self.lookup.key(pair.number)));
            inside |= union(passing.map(|pair| dictionary.posting_of(pair.number)));
        }
        inside & within
    }
}

impl Shape<'_> {
    /// Boxes that together contain the shape: west, south, east, north.
    fn envelopes(&self) -> Vec<Envelope> {
        let envelope = |west: f64, south: f64, east: f64, north: f64| {
            Envelope(
                cell(west - MARGIN_DEGREES, south - MARGIN_DEGREES),
                cell(east + MARGIN_DEGREES, north + MARGIN_DEGREES),
            )
        };
        match self {
            Shape::Radius(GeoRadius { center, radius_m }) => {
                // The radius as an angle at the Earth's center. Rounding errors of the exact test grow with it, so the
                // margin does, too.
                let angle = radius_m / EARTH_RADIUS_M * (1.0 + 1e-6);
                let (south, north) = (center.lat - angle.to_degrees(), center.lat + angle.to_degrees());
                // A circle around a pole, or one of at least half the globe, covers all longitudes.
                if angle >= std::f64::consts::FRAC_PI_2 || south <= -89.999 || north >= 89.999 {
                    return vec![envelope(-180.0, south.max(-90.0), 180.0, north.min(90.0))];
                }
                let width = (angle.sin() / center.lat.to_radians().cos()).clamp(0.0, 1.0).asin().to_degrees();
                let width = width * (1.0 + 1e-6);
                let (west, east) = (center.lon - width, center.lon + width);
                let mut envelopes = vec![envelope(west, south, east, north)];
                if west < -180.0 + MARGIN_DEGREES {
                    envelopes.push(envelope(west + 360.0, south, 180.0, north));
                }
                if east > 180.0 - MARGIN_DEGREES {
                    envelopes.push(envelope(-180.0, south, east - 360.0, north));
                }
                envelopes
            }
            Shape::Box(GeoBox { top_left, bottom_right }) => {
                let (south, north) = (bottom_right.lat, top_left.lat);
                if south > north {
                    Vec::new()
                } else if top_left.lon > bottom_right.lon {
                    vec![envelope(top_left.lon, south, 180.0, north), envelope(-180.0, south, bottom_right.lon, north)]
                } else {
                    vec![envelope(top_left.lon, south, bottom_right.lon, north)]
                }
            }
            Shape::Polygon(polygon) => {
                let points = || polygon.exterior.iter();
                let least = |of: fn(&GeoPoint) -> f64| points().map(of).fold(f64::INFINITY, f64::min);
                let most = |of: fn(&GeoPoint) -> f64| points().map(of).fold(f64::NEG_INFINITY, f64::max);
                if polygon.exterior.is_empty() {
                    return Vec::new();
                }
                vec![envelope(
                    least(|point| point.lon),
                    least(|point| point.lat),
                    most(|point| point.lon),
                    most(|point| point.lat),
                )]
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Half of them are at difficult positions: at the poles, at the antimeridian, or equal.
    fn any_point() -> impl Strategy<Value = GeoPoint> {
        let lon = prop_oneof![-180.0..=180.0, prop::sample::select(vec![-180.0, -179.9, 0.0, 179.9, 180.0])];
        let lat = prop_oneof![-90.0..=90.0, prop::sample::select(vec![-90.0, -89.9, 0.0, 89.9, 90.0])];
        (lon, lat).prop_map(|(lon, lat)| GeoPoint { lon, lat })
    }

    fn any_radius() -> impl Strategy<Value = f64> {
        prop_oneof![0.0..30_000_000.0, 0.0..100_000.0, Just(0.0), Just(1.0)]
    }

    proptest! {
        #[test]
        fn the_dictionary_finds_the_points_that_the_exact_test_accepts(
            points in prop::collection::vec(any_point(), 1..60),
            center in any_point(),
            radius_m in any_radius(),
            corners in (any_point(), any_point()),
            ring in prop::collection::vec(any_point(), 3..6),
            removed in prop::collection::vec(any::<bool>(), 60),
        ) {
            // More slots than are tested one by one, so several share each point.
            let mut index = GeoIndex::new(&Placement::default());
            let at = |slot: u32| points[slot as usize % points.len()];
            for slot in 0..1_500 {
                index.lookup.put(slot, [at(slot), at(slot / 7)].iter());
            }
            let is_removed = |slot: u32| removed[slot as usize % removed.len()];
            (0..1_500).filter(|slot| is_removed(*slot)).for_each(|slot| index.lookup.remove(slot));
            let radius = GeoRadius { center, radius_m };
            let bounds = GeoBox { top_left: corners.0, bottom_right: corners.1 };
            let closed: Vec<GeoPoint> = ring.iter().chain(ring.first()).copied().collect();
            let polygon = GeoPolygon::new(closed, vec![]).unwrap();
            for within in [(0..1_500).collect::<RoaringBitmap>(), (3..300).collect()] {
                let want = |inside: &dyn Fn(&GeoPoint) -> bool| -> RoaringBitmap {
                    let passes = |slot: &u32| !is_removed(*slot) && (inside(&at(*slot)) || inside(&at(*slot / 7)));
                    within.iter().filter(passes).collect()
                };
                prop_assert_eq!(index.in_radius(&radius, &within), want(&|point| radius.contains(point)));
                prop_assert_eq!(index.in_box(&bounds, &within), want(&|point| bounds.contains(point)));
                prop_assert_eq!(index.in_polygon(&polygon, &within), want(&|point| polygon.contains(point)));
            }
        }
    }
}
