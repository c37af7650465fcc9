//! Payload indexes that a shard builds by itself, for fields that filters keep reading from stored payloads.
//!
//! They are a cache: they exist only in this replica, are not saved in checkpoints, and can be dropped at any time. Only the filter
//! planner sees them, and they select the same points as the payloads would. Text conditions get no such index, because a text
//! index changes what they match.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quiver_model::field_index::{FieldIndexKind, IntegerParams, KeywordParams};
use quiver_model::filter::{Match, Predicate};
use quiver_model::{Condition, Filter, Path, PointId};
use quiver_paging::pager::Placement;
use quiver_payload::filter::point_conditions;
use quiver_payload::index::{FieldIndex, FieldSpec};

use super::State;

/// Every index slows down writes, so a shard has at most this many.
const INDEXES_MAX: usize = 16;

/// A shard counts the scans of at most this many fields, and looks at as many conditions of a filter.
const DEMANDS_MAX: usize = 64;

/// The limits that all shards of a node share. By default they allow no index.
#[derive(Default)]
pub struct AutomaticIndexLimits {
    bytes_max: AtomicU64,
    points_min: AtomicU64,
    used_bytes: AtomicU64,
}

impl AutomaticIndexLimits {
    /// Allows indexes of `bytes_max` in total, in shards that have at least `points_min` points.
    pub fn set(&self, bytes_max: u64, points_min: u64) {
        self.points_min.store(points_min, Ordering::Relaxed);
        self.bytes_max.store(bytes_max, Ordering::Relaxed);
    }

    fn allow(&self, point_count: u64) -> bool {
        self.bytes_max.load(Ordering::Relaxed) > 0 && point_count >= self.points_min.load(Ordering::Relaxed)
    }

    fn are_exceeded(&self) -> bool {
        self.used_bytes.load(Ordering::Relaxed) > self.bytes_max.load(Ordering::Relaxed)
    }
}

/// What a shard needs from its node to build indexes by itself.
#[derive(Clone)]
pub(crate) struct Automation {
    pub(crate) limits: Arc<AutomaticIndexLimits>,
    /// It is `None` while the log is replayed at a start, when no index thread knows the shard.
    pub(crate) wake_index_threads: Option<Arc<dyn Fn() + Send + Sync>>,
}

pub(crate) struct AutomaticIndex {
    pub(crate) index: FieldIndex,
    pub(crate) is_complete: bool,
    /// The builder has added the points up to this one.
    pub(crate) last: Option<PointId>,
    /// The value of the clock when a filter last used the index.
    used_at: AtomicU64,
    /// Its share of the node's `used_bytes`.
    bytes: u64,
    limits: Arc<AutomaticIndexLimits>,
}

impl AutomaticIndex {
    /// Updates its share of the node's bytes. Returns whether it has grown.
    fn measure(&mut self) -> bool {
        let usage = self.index.usage();
        let before = std::mem::replace(&mut self.bytes, usage.memory_bytes + usage.file_bytes);
        self.limits.used_bytes.fetch_add(self.bytes.wrapping_sub(before), Ordering::Relaxed);
        self.bytes > before
    }
}

impl Drop for AutomaticIndex {
    fn drop(&mut self) {
        self.limits.used_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The automatic indexes of one shard. They are a part of its `FieldSet`, which keeps them up to date.
#[derive(Default)]
pub(crate) struct AutomaticIndexes {
    pub(crate) all: Vec<AutomaticIndex>,
    /// It advances with every use of an index.
    clock: AtomicU64,
}

impl AutomaticIndexes {
    /// Returns the complete index that decides this condition.
    pub(crate) fn deciding(&self, condition: &Condition) -> Option<&FieldIndex> {
        let (path, kind) = suitable_index(condition)?;
        let found = self.find(path, &kind).filter(|one| one.is_complete)?;
        found.used_at.store(self.clock.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        Some(&found.index)
    }

    fn find(&self, path: &Path, kind: &FieldIndexKind) -> Option<&AutomaticIndex> {
        self.all.iter().find(|one| one.index.spec().path == *path && one.index.spec().kind == *kind)
    }

    pub(crate) fn complete(&self) -> impl Iterator<Item = &FieldIndex> {
        self.all.iter().filter(|one| one.is_complete).map(|one| &one.index)
    }

    pub(crate) fn with_spec(&mut self, spec: &Arc<FieldSpec>) -> Option<&mut AutomaticIndex> {
        self.all.iter_mut().find(|one| Arc::ptr_eq(one.index.spec(), spec))
    }

    /// Drops the least recently used indexes if this shard's have grown beyond the limits. Returns whether it dropped any.
    pub(crate) fn enforce_limits(&mut self) -> bool {
        let count = self.all.len();
        let has_grown = self.all.iter_mut().fold(false, |has_grown, one| one.measure() | has_grown);
        while self.all.len() > INDEXES_MAX || has_grown && self.all.iter().any(|one| one.limits.are_exceeded()) {
            self.all.sort_by_key(|one| one.used_at.load(Ordering::Relaxed));
            self.all.remove(0);
        }
        self.all.len() < count
    }
}

/// The work that an index of this kind on this field would have saved since it was last built.
pub(crate) struct Demand {
    path: Path,
    kind: FieldIndexKind,
    requests: u64,
    scanned_payloads: u64,
    builds: u32,
}

impl Demand {
    /// An index is built once repeated requests have cost as much as a scan of the shard. That threshold quadruples with each
    /// build, so that an index that does not fit is rarely tried again.
    fn is_due(&self, point_count: u64) -> bool {
        self.requests >= 2 && self.scanned_payloads >= point_count.saturating_mul(4_u64.saturating_pow(self.builds))
    }
}

/// Returns the field of a condition, and the kind of index that decides the condition.
fn suitable_index(condition: &Condition) -> Option<(&Path, FieldIndexKind)> {
    // Every kind of index knows the lengths and nulls of its field, and this is the smallest.
    const FOR_SHAPES: FieldIndexKind = FieldIndexKind::Bool;
    let field = match condition {
        Condition::Field(field) => field,
        Condition::IsEmpty(path) | Condition::IsNull(path) => return Some((path, FOR_SHAPES)),
        _ => return None,
    };
    let [predicate] = field.predicates.as_slice() else { return None };
    let kind = match predicate {
        Predicate::Match(Match::Keyword(_) | Match::AnyKeyword(_) | Match::ExceptKeyword(_) | Match::Prefix(_)) => {
            FieldIndexKind::Keyword(KeywordParams::default())
        }
        Predicate::Match(Match::Integer(_) | Match::AnyInteger(_) | Match::ExceptInteger(_)) => {
            FieldIndexKind::Integer(IntegerParams { lookup: Some(true), range: Some(false) })
        }
        Predicate::Match(Match::Bool(_)) => FieldIndexKind::Bool,
        Predicate::Match(_) => return None,
        Predicate::Range(_) => FieldIndexKind::Float,
        Predicate::DatetimeRange(_) => FieldIndexKind::Datetime,
        Predicate::GeoRadius(_) | Predicate::GeoBox(_) | Predicate::GeoPolygon(_) => FieldIndexKind::Geo,
        Predicate::ValuesCount(_) | Predicate::IsEmpty(_) | Predicate::IsNull(_) => FOR_SHAPES,
    };
    Some((&field.key, kind))
}

impl State {
    /// Records that one request has spent as much on `filter` as a scan of `payload_count` payloads costs.
    pub(crate) fn note_scanned(&self, filter: &Filter, payload_count: u64) {
        let (settings, point_count) = (self.settings.load(), self.point_count());
        let Some(automation) = &settings.automation else { return };
        if payload_count == 0 || !automation.limits.allow(point_count) {
            return;
        }
        let mut missing = Vec::new();
        let fields = self.fields.read();
        for wanted in point_conditions(filter).take(DEMANDS_MAX).filter_map(suitable_index) {
            let exists = fields.is_declared(wanted.0) || fields.automatic.find(wanted.0, &wanted.1).is_some();
            if !exists && !missing.contains(&wanted) {
                missing.push(wanted);
            }
        }
        drop(fields);
        let mut demands = self.demands.lock();
        for (path, kind) in missing {
            let known = demands.extract_if(.., |demand| demand.path == *path && demand.kind == kind).next();
            let mut demand = known.unwrap_or_else(|| Demand {
                path: path.clone(),
                kind,
                requests: 0,
                scanned_payloads: 0,
                builds: 0,
            });
            demand.requests += 1;
            demand.scanned_payloads += payload_count;
            demands.insert(0, demand);
            demands.truncate(DEMANDS_MAX);
        }
        let is_due = demands.iter().any(|demand| demand.is_due(point_count));
        drop(demands);
        if let Some(wake) = automation.wake_index_threads.as_ref().filter(|_| is_due) {
            wake();
        }
    }

    /// Replaces the automation, and drops the indexes that were built within the limits of the earlier one.
    pub(crate) fn set_automation(&self, automation: &Automation) {
        self.settings.update(|settings| settings.automation = Some(automation.clone()));
        self.demands.lock().clear();
        self.fields.write().drop_all_automatic();
    }

    pub(crate) fn is_automatic_index_due(&self) -> bool {
        let point_count = self.point_count();
        self.demands.lock().iter().any(|demand| demand.is_due(point_count))
    }

    /// Registers one index that is due, which maintenance then fills with the stored points. The caller holds `writer`.
    pub(crate) fn register_automatic_index(&self) {
        let (settings, point_count) = (self.settings.load(), self.point_count());
        let Some(Automation { limits, .. }) = &settings.automation else { return };
        let placement = Placement::of_field(&self.files, false);
        let mut fields = self.fields.write();
        let mut demands = self.demands.lock();
        let Some(demand) = demands.iter_mut().find(|demand| demand.is_due(point_count)) else { return };
        (demand.requests, demand.scanned_payloads, demand.builds) = (0, 0, demand.builds + 1);
        let spec = FieldSpec::new(demand.path.clone(), demand.kind.clone());
        drop(demands);
        if fields.is_declared(&spec.path) || fields.automatic.find(&spec.path, &spec.kind).is_some() {
            return;
        }
        let (index, limits) = (FieldIndex::new(Arc::new(spec), placement), Arc::clone(limits));
        let used_at = AtomicU64::new(fields.automatic.clock.fetch_add(1, Ordering::Relaxed));
        fields.automatic.all.push(AutomaticIndex { index, is_complete: false, last: None, used_at, bytes: 0, limits });
    }
}
