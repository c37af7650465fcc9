//! `require_tenant_filter`: whether a read is restricted to tenants that it names (docs/protocol.md, "Tenant filters"). Pure.

use quiver_model::filter::{EffectivePredicates, FieldCondition, Match, Predicate};
use quiver_model::query::QueryLevel;
use quiver_model::{Condition, Filter};

use super::{Strict, Violation};

impl Strict<'_> {
    /// Checks a read that has one filter, or none.
    pub(super) fn tenant_filter(&self, filter: Option<&Filter>) -> Result<(), Violation> {
        self.require_tenants(|| self.names_tenants(filter))
    }

    /// Checks a query with all its prefetches.
    pub(super) fn tenant_filter_of_query(&self, root: &QueryLevel) -> Result<(), Violation> {
        self.require_tenants(|| self.is_within_tenants(root))
    }

    fn require_tenants(&self, is_restricted: impl FnOnce() -> bool) -> Result<(), Violation> {
        // The filter of the caller's token is added to every read.
        if self.limits.require_tenant_filter != Some(true) || self.names_tenants(self.tenant) || is_restricted() {
            return Ok(());
        }
        let keys: Vec<_> = self.config.tenant_keys().cloned().collect();
        if keys.is_empty() { Ok(()) } else { Err(Violation::TenantFilter { keys }) }
    }

    /// The `must` of a level applies to all levels below it, and a level with prefetches returns only what they have found.
    fn is_within_tenants(&self, level: &QueryLevel) -> bool {
        self.names_tenants(level.filter.as_ref())
            || (!level.prefetch.is_empty() && level.prefetch.iter().all(|prefetch| self.is_within_tenants(prefetch)))
    }

    fn names_tenants(&self, filter: Option<&Filter>) -> bool {
        filter.into_iter().flat_map(|filter| &filter.must).any(|condition| {
            matches!(condition, Condition::Field(field) if self.config.is_tenant_key(&field.key) && lists_values(field))
        })
    }
}

/// Whether only the values that the condition lists pass it. Another predicate beside its `match` would be an alternative to it,
/// or would replace it.
fn lists_values(field: &FieldCondition) -> bool {
    let is_list = |predicate: &&Predicate| {
        matches!(
            predicate,
            Predicate::Match(
                Match::Keyword(_) | Match::Integer(_) | Match::Bool(_) | Match::AnyKeyword(_) | Match::AnyInteger(_)
            )
        )
    };
    matches!(field.effective_predicates(), EffectivePredicates::Any(predicates) if predicates.iter().all(is_list))
}
