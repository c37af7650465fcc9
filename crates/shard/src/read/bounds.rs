//! What the field indexes know about the slots that pass a filter, put together from what they know about its conditions.

use std::ops::Deref;
use std::ptr;
use std::rc::Rc;

use roaring::RoaringBitmap;

/// What the indexes know about which slots match, in a consistent state.
pub(super) struct Bounds {
    /// These match.
    pub(super) lower: RoaringBitmap,
    /// No others match. Contains `lower`.
    pub(super) upper: RoaringBitmap,
    /// Slots that had a point.
    pub(super) present: RoaringBitmap,
}

impl Bounds {
    /// Whether the indexes suffice to evaluate the filter.
    pub(super) fn is_exact(&self) -> bool {
        self.lower.len() == self.upper.len()
    }
}

/// A set of slots that is not copied: it is one of the indexes', or conditions have it in common. In a large shard, copying one
/// costs as much as finding it.
#[derive(Clone)]
pub(super) enum Slots<'f> {
    Indexed(&'f RoaringBitmap),
    Found(Rc<RoaringBitmap>),
}

impl Deref for Slots<'_> {
    type Target = RoaringBitmap;

    fn deref(&self) -> &RoaringBitmap {
        match self {
            Slots::Indexed(slots) => slots,
            Slots::Found(slots) => slots,
        }
    }
}

impl From<RoaringBitmap> for Slots<'_> {
    fn from(slots: RoaringBitmap) -> Self {
        Slots::Found(Rc::new(slots))
    }
}

impl<'f> Slots<'f> {
    /// Copies the set if others have it, too.
    pub(super) fn into_owned(self) -> RoaringBitmap {
        match self {
            Slots::Indexed(slots) => slots.clone(),
            Slots::Found(slots) => Rc::unwrap_or_clone(slots),
        }
    }

    /// Whether this is that set, and not one like it.
    pub(super) fn is(&self, set: &RoaringBitmap) -> bool {
        ptr::eq(&**self, set)
    }

    pub(super) fn union(self, other: &RoaringBitmap) -> Slots<'f> {
        match self {
            same if same.is(other) => same,
            Slots::Indexed(slots) => (slots | other).into(),
            Slots::Found(slots) => (Rc::unwrap_or_clone(slots) | other).into(),
        }
    }

    fn without(self, other: &RoaringBitmap) -> Slots<'f> {
        match self {
            all if other.is_empty() => all,
            Slots::Indexed(slots) => (slots - other).into(),
            Slots::Found(slots) => (Rc::unwrap_or_clone(slots) - other).into(),
        }
    }
}

/// What the indexes know about the slots that satisfy a condition.
pub(super) struct ConditionBounds<'f> {
    /// No others satisfy it.
    pub(super) upper: Slots<'f>,
    /// These satisfy it; a subset of `upper`. `None`: all of `upper` do.
    pub(super) lower: Option<Slots<'f>>,
}

impl<'f> ConditionBounds<'f> {
    pub(super) fn exact(slots: RoaringBitmap) -> ConditionBounds<'f> {
        ConditionBounds { upper: slots.into(), lower: None }
    }

    /// All slots of `within` satisfy it.
    pub(super) fn all(within: &Slots<'f>) -> ConditionBounds<'f> {
        ConditionBounds { upper: within.clone(), lower: None }
    }

    /// Any slot of `within` may satisfy it.
    pub(super) fn unknown(within: &Slots<'f>) -> ConditionBounds<'f> {
        ConditionBounds { upper: within.clone(), lower: Some(RoaringBitmap::new().into()) }
    }

    pub(super) fn between(lower: RoaringBitmap, upper: impl Into<Slots<'f>>) -> ConditionBounds<'f> {
        let upper: Slots<'f> = upper.into();
        let lower = (lower.len() < upper.len()).then(|| lower.into());
        ConditionBounds { upper, lower }
    }

    pub(super) fn upper(&self) -> &RoaringBitmap {
        &self.upper
    }

    pub(super) fn lower(&self) -> &RoaringBitmap {
        self.lower.as_ref().unwrap_or(&self.upper)
    }

    /// Both conditions. `other` was evaluated for slots of `self.upper` only.
    pub(super) fn and(self, other: ConditionBounds<'f>) -> ConditionBounds<'f> {
        let lower = match self.lower {
            None => other.lower,
            Some(lower) => Some((&*lower & other.lower()).into()),
        };
        ConditionBounds { upper: other.upper, lower }
    }

    /// At least one of the two.
    pub(super) fn or(self, other: &ConditionBounds<'f>) -> ConditionBounds<'f> {
        let lower = match (&self.lower, &other.lower) {
            (None, None) => None,
            _ => Some((self.lower() | other.lower()).into()),
        };
        ConditionBounds { upper: self.upper.union(other.upper()), lower }
    }

    /// This one, but not `other`.
    pub(super) fn and_not(self, other: &ConditionBounds<'f>) -> ConditionBounds<'f> {
        let lower = match (&self.lower, &other.lower) {
            (None, None) => None,
            _ => Some((self.lower() - other.upper()).into()),
        };
        ConditionBounds { upper: self.upper.without(other.lower()), lower }
    }
}

/// Of how many sets each slot is a member.
#[derive(Clone, Default)]
pub(super) struct SlotCounts(Vec<u32>);

impl SlotCounts {
    pub(super) fn add(&mut self, set: &RoaringBitmap) {
        let bound = set.max().map_or(0, |max| max as usize + 1);
        if self.0.len() < bound {
            self.0.resize(bound, 0);
        }
        for slot in set {
            if let Some(count) = self.0.get_mut(slot as usize) {
                *count += 1;
            }
        }
    }

    /// Slots that are in at least `count` sets.
    pub(super) fn at_least(&self, count: usize) -> RoaringBitmap {
        let found = (0..).zip(&self.0).filter(|(_, of_slot)| **of_slot as usize >= count).map(|(slot, _)| slot);
        // A count of 0, which requests cannot have, would include slots of no set; the caller intersects.
        RoaringBitmap::from_sorted_iter(found).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A filter may have a million conditions, and a shard a hundred million points.
    #[test]
    fn conditions_that_no_index_knows_have_one_set_in_common() {
        let within = Slots::from((0..1_000).collect::<RoaringBitmap>());
        let unknown = || ConditionBounds::unknown(&within);
        let all = || ConditionBounds::all(&within);
        for known in [all().and(unknown()).and(unknown()), unknown().or(&unknown()), all().and_not(&unknown())] {
            assert!(known.upper.is(&within) && known.lower().is_empty());
        }
    }
}
