//! Looks up what a misspelled word may stand for, in the dictionaries of text indexes.

use std::collections::BTreeMap;

use quiver_core::index::Stop;
use quiver_model::{Filter, Path};
use roaring::RoaringBitmap;
use serde::{Deserialize, Serialize};

use super::Reader;
use crate::ReadError;

/// The tokens that are the fewest edits away from a word.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Spellings {
    edits: usize,
    /// How many points have each token.
    pub counts: BTreeMap<String, u64>,
}

impl Spellings {
    /// Adds those of another field or shard.
    pub fn add(&mut self, other: Spellings) {
        if self.counts.is_empty() || (other.edits < self.edits && !other.counts.is_empty()) {
            *self = other;
        } else if other.edits == self.edits {
            other.counts.into_iter().for_each(|(token, count)| *self.counts.entry(token).or_default() += count);
        }
    }
}

impl Reader {
    pub(crate) fn spellings(
        &self,
        keys: &[Path],
        words: &[(String, usize)],
        corpus: Option<&Filter>,
        stop: &Stop,
    ) -> Result<Vec<Spellings>, ReadError> {
        let pin = self.state.slots.pin();
        let within = corpus.map(|corpus| self.cached_matching_slots(&pin, corpus, stop)).transpose()?;
        let within: Option<RoaringBitmap> = within.map(|slots| slots.iter().map(|slot| slot.0).collect());
        let with_edits = |word: &str, edits: usize| {
            let (fields, mut all) = (self.state.fields.read(), Spellings::default());
            keys.iter().try_for_each(|key| fields.check_not_abandoned(key))?;
            for counts in keys.iter().filter_map(|key| fields.index(key)?.similar_tokens(word, edits, within.as_ref()))
            {
                all.add(Spellings { edits, counts: counts.into_iter().collect() });
            }
            Ok::<_, ReadError>(Some(all).filter(|all| !all.counts.is_empty()))
        };
        let nearest = |(word, edits_max): &(String, usize)| {
            stop.poll()?;
            (usize::from(*edits_max < 2)..=2.min(*edits_max))
                .find_map(|edits| with_edits(word, edits).transpose())
                .unwrap_or_else(|| Ok(Spellings::default()))
        };
        words.iter().map(nearest).collect()
    }
}
