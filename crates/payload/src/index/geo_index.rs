//! Geo points: the distinct ones in a dictionary, in Z-order (Morton order), in which most points of a box are near each other.

use std::ops::RangeInclusive;

use quiver_model::geo::{EARTH_RADIUS_M, GeoBox, GeoPoint, GeoPolygon, GeoRadius};
use quiver_paging::checkpoint::array;
use quiver_paging::pager::Placement;
use roaring::RoaringBitmap;

use super::dictionary::set_of;
use super::lookup::{Lookup, Value};
use super::meter::Meter;

/// Degrees (about a centimetre) by which boxes are enlarged, so that rounding never excludes what the exact test would
/// accept.
const MARGIN_DEGREES: f64 = 1e-7;
/// A box is covered by up to so many squares of the grid, each of which is one range in Z-order.
const SQUARES_MAX: u64 = 64;
/// A square on the edge of a shape is divided if it has more points than this. Otherwise they are tested one by one.
const TESTED_MAX: usize = 24;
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

/// A square of the grid with `2^shift` cells on each side. Its position is counted in such squares.
#[derive(Clone, Copy)]
struct Square {
    lon: u64,
    lat: u64,
    shift: u32,
}

impl Square {
    fn codes(self) -> RangeInclusive<u64> {
        let first = z_code([self.lon, self.lat]) << (2 * self.shift);
        first..=first | ((1 << (2 * self.shift)) - 1)
    }

    fn quarters(self) -> [Square; 4] {
        [0, 1, 2, 3].map(|nth| Square {
            lon: 2 * self.lon + nth % 2,
            lat: 2 * self.lat + nth / 2,
            shift: self.shift - 1,
        })
    }
}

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
    /// Squares that together have its cells.
    fn squares(&self) -> impl Iterator<Item = Square> {
        let Envelope(first, last) = *self;
        let side = move |axis: usize, shift: u32| first[axis] >> shift..=last[axis] >> shift;
        let len = |side: RangeInclusive<u64>| (side.end() + 1).saturating_sub(*side.start());
        let fits = |shift: &u32| len(side(0, *shift)).saturating_mul(len(side(1, *shift))) <= SQUARES_MAX;
        let shift = (0..u32::BITS).find(fits).unwrap_or_default();
        side(0, shift).flat_map(move |lon| side(1, shift).map(move |lat| Square { lon, lat, shift }))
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

    pub(super) fn in_radius(&self, radius: &GeoRadius, within: &RoaringBitmap, meter: &Meter<'_>) -> RoaringBitmap {
        self.inside(&Shape::Radius(radius), within, meter)
    }

    pub(super) fn in_box(&self, bounds: &GeoBox, within: &RoaringBitmap, meter: &Meter<'_>) -> RoaringBitmap {
        self.inside(&Shape::Box(bounds), within, meter)
    }

    pub(super) fn in_polygon(&self, polygon: &GeoPolygon, within: &RoaringBitmap, meter: &Meter<'_>) -> RoaringBitmap {
        self.inside(&Shape::Polygon(polygon), within, meter)
    }

    /// Slots among `within` with a point inside: by the dictionary, or one by one if `within` is small.
    fn inside(&self, shape: &Shape<'_>, within: &RoaringBitmap, meter: &Meter<'_>) -> RoaringBitmap {
        /// Visiting a point in the dictionary costs about as much as looking one up by its slot.
        const FEW: u64 = 1_024;
        let corners = match shape {
            Shape::Polygon(polygon) => polygon.exterior.len() + polygon.interiors.iter().map(Vec::len).sum::<usize>(),
            Shape::Radius(_) | Shape::Box(_) => 0,
        };
        let is_inside = |point: &GeoPoint| match shape {
            _ if meter.spend(corners).is_err() => false,
            Shape::Radius(radius) => radius.contains(point),
            Shape::Box(bounds) => bounds.contains(point),
            Shape::Polygon(polygon) => polygon.contains(point),
        };
        if within.len() <= FEW {
            let points = self.lookup.keys_among(within);
            let of_slots = points.chunk_by(|a, b| a.0 == b.0);
            return of_slots
                .filter_map(|of_slot| Some(of_slot.iter().find(|(_, point)| is_inside(point))?.0))
                .collect();
        }
        let (mut inside, mut near, dictionary) = (Vec::new(), Vec::new(), &self.lookup.dictionary);
        for envelope in shape.envelopes() {
            let (mut squares, has): (Vec<Square>, _) = (envelope.squares().collect(), envelope.test());
            while let Some(square) = squares.pop() {
                let points = || dictionary.with_prefixes(&square.codes());
                let can_split = square.shift > 0 && !matches!(shape, Shape::Polygon(_));
                match shape.covers(square) {
                    Some(true) => inside.extend(points().map(|pair| pair.number)),
                    Some(false) => {}
                    None if can_split && points().nth(TESTED_MAX).is_some() => squares.extend(square.quarters()),
                    None => near.extend(points().filter(|pair| has(pair.key)).map(|pair| pair.number)),
                }
            }
        }
        let points = near.iter().zip(dictionary.keys(near.iter().copied()).map(GeoPoint::decode));
        inside.extend(points.filter(|(_, point)| is_inside(point)).map(|(number, _)| number));
        // In ascending order, the postings are read with fewer cache misses.
        dictionary.slots_of(set_of(inside)) & within
    }
}

impl Shape<'_> {
    /// Returns true if the shape contains all points of the square, false if it contains none, and `None` if that is not certain.
    fn covers(&self, square: Square) -> Option<bool> {
        /// This is more than the rounding error of a distance, which is largest between antipodes.
        const MARGIN_M: f64 = 2.0;
        let share = (1_u64 << square.shift) as f64 / f64::from(u32::MAX);
        let middle = |index: u64, degrees: f64| ((index as f64 + 0.5) * share - 0.5) * degrees;
        let center = GeoPoint { lon: middle(square.lon, 360.0), lat: middle(square.lat, 180.0).min(90.0) };
        let [half_width, half_height] = [180.0, 90.0].map(|degrees| degrees * share + MARGIN_DEGREES);
        match self {
            Shape::Radius(circle) => {
                // Every point of the square is reached along the center's parallel and then along a meridian.
                let reach = half_width * center.lat.to_radians().cos() + half_height;
                let depth_m = circle.radius_m - circle.center.distance_m(&center);
                (depth_m.abs() > reach.to_radians() * EARTH_RADIUS_M + MARGIN_M).then_some(depth_m > 0.0)
            }
            Shape::Box(bounds) => {
                let is_crossed = [&bounds.top_left, &bounds.bottom_right].iter().any(|corner| {
                    (corner.lon - center.lon).abs() <= half_width || (corner.lat - center.lat).abs() <= half_height
                });
                (!is_crossed).then(|| bounds.contains(&center))
            }
            Shape::Polygon(_) => None,
        }
    }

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
    use quiver_model::stop::Stop;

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
        fn dense_points_on_both_sides_of_an_edge_are_told_apart(center in any_point(), exponent in -6..3, seed: u64) {
            let (mut rng, degrees) = (fastrand::Rng::with_seed(seed), 10_f64.powi(exponent));
            let mut near = || GeoPoint {
                lon: (center.lon + (rng.f64() - 0.5) * degrees + 180.0).rem_euclid(360.0) - 180.0,
                lat: (center.lat + (rng.f64() - 0.5) * degrees).clamp(-90.0, 90.0),
            };
            let points: Vec<GeoPoint> = (0..3_000).map(|_| near()).collect();
            let mut index = GeoIndex::new(&Placement::default());
            (0..).zip(&points).for_each(|(slot, point)| index.lookup.put(slot, [*point].iter()));
            let all: RoaringBitmap = (0..3_000).collect();
            let want = |inside: &dyn Fn(&GeoPoint) -> bool| -> RoaringBitmap {
                all.iter().filter(|slot| inside(&points[*slot as usize])).collect()
            };
            let radius = GeoRadius { center, radius_m: center.distance_m(&points[0]) };
            let bounds = GeoBox { top_left: points[1], bottom_right: points[2] };
            let stop = Stop::new();
            let meter = &Meter::new(&stop);
            prop_assert_eq!(index.in_radius(&radius, &all, meter), want(&|point| radius.contains(point)));
            prop_assert_eq!(index.in_box(&bounds, &all, meter), want(&|point| bounds.contains(point)));
        }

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
                let stop = Stop::new();
                let meter = &Meter::new(&stop);
                prop_assert_eq!(index.in_radius(&radius, &within, meter), want(&|point| radius.contains(point)));
                prop_assert_eq!(index.in_box(&bounds, &within, meter), want(&|point| bounds.contains(point)));
                prop_assert_eq!(index.in_polygon(&polygon, &within, meter), want(&|point| polygon.contains(point)));
            }
        }
    }
}
