//! Reserves the memory in which shards evaluate the filters of a request, until the request ends.

use std::sync::Arc;

use quiver_meter::Refusal;
use quiver_model::field_index::{FieldIndexKind, FieldIndexSchema, TextParams};
use quiver_model::filter::{FieldCondition, Match, Predicate};
use quiver_model::stop::Stop;
use quiver_model::{CollectionConfig, Condition, Filter, Path};
use quiver_payload::filter::{FilterUse, TextFields, is_small, working_bytes};
use quiver_payload::index::FieldSpec;

use crate::error_conversions::from_write;
use crate::{Engine, Error};

impl Engine {
    /// Reserves memory for a read of `shard_count` shards of a collection. The reads of a request add up, as far as there are threads.
    pub(crate) fn reserve_for_read(
        &self,
        (config, shard_count): (&CollectionConfig, usize),
        filter: &Filter,
    ) -> Result<(), Refusal> {
        let threads = self.search_thread_count();
        reserve(config, filter, FilterUse::Read, (shard_count.min(threads), threads))
    }
}

/// Reserves memory for one shard, because shards take turns at applying large writes.
pub(crate) fn reserve_for_write(config: &CollectionConfig, filter: Option<&Filter>) -> Result<(), Error> {
    filter.map_or(Ok(()), |filter| reserve(config, filter, FilterUse::Write, (1, 1)).map_err(from_write))
}

/// Returns a filter that takes as much memory as the query of a text index.
pub(crate) fn like_text_query(key: Path, query: &str) -> Filter {
    let predicates = vec![Predicate::Match(Match::TextAny(query.to_owned()))];
    Filter { must: vec![Condition::Field(FieldCondition { key, predicates })], ..Filter::default() }
}

/// Returns a filter that takes as much memory as the conditions of a formula.
pub(crate) fn like_conditions(conditions: Vec<&Condition>) -> Filter {
    Filter { must: conditions.into_iter().cloned().collect(), ..Filter::default() }
}

fn reserve(
    config: &CollectionConfig,
    filter: &Filter,
    usage: FilterUse,
    (count, count_max): (usize, usize),
) -> Result<(), Refusal> {
    if is_small(filter) {
        return Ok(());
    }
    // Only a refusal stops this, and then the reservation fails too.
    let bytes = working_bytes(filter, &text_fields(config), usage, &Stop::of_request()).unwrap_or_default();
    quiver_meter::expect((bytes * count) as u64, (bytes * count_max) as u64)
}

/// Returns the text indexes without the settings that only drop or shorten tokens, because stopwords can be very many.
fn text_fields(config: &CollectionConfig) -> TextFields {
    let spec = |(path, schema): (&Path, &FieldIndexSchema)| {
        let FieldIndexKind::Text(params) = &schema.kind else { return None };
        let params = TextParams { stopwords: None, stemmer: None, max_token_len: None, min_token_len: None, ..*params };
        Some(Arc::new(FieldSpec::new(path.clone(), FieldIndexKind::Text(params))))
    };
    TextFields::new(config.field_indexes.iter().filter_map(spec))
}
