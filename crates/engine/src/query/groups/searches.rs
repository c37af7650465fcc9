//! Groups the hits of a query without prefetches.
//!
//! If its best hits are of too few groups, the others are found by the same query among the points with other values. Groups that lack
//! hits are then filled, by a filter on the field too.

use super::rounds::{Query, narrowed, order};
use super::{GROWTH, HitsOfGroup, Keys, in_groups, is_indexed, outside_groups};
use crate::Error;
use crate::merge::Page;
use crate::query::resolve::{Level, is_of_vector};

/// The least limit of a search.
const HITS_MIN: usize = 64;
/// Without an index of the field, a filter that leaves out the known groups may have to read all payloads. So the limit first grows up to
/// this many hits, for as long as that finds new groups.
const HITS_UNFILTERED_MAX: usize = 4_096;
/// After this many filtered searches, the limit always grows, because even a short search may have to scan its shards.
const SHORT_SEARCHES_MAX: usize = 12;

/// The searches of one query.
struct Searches<'a> {
    query: Query<'a>,
    /// The limit of the next search.
    limit: usize,
    /// How many more of them may have a limit that does not grow.
    short_count: usize,
    /// Whether all hits of the last one had the same score.
    has_tied: bool,
}

pub(super) async fn groups(query: Query<'_>) -> Result<Vec<HitsOfGroup>, Error> {
    let Query { route, root, grouping, .. } = query;
    let is_indexed = is_indexed(route, &grouping.path);
    let unfiltered_max = if is_indexed { 0 } else { HITS_UNFILTERED_MAX };
    let short_count = if is_indexed && !root.core.options.exact { SHORT_SEARCHES_MAX } else { 0 };
    let mut searches = Searches { query, limit: grouping.hit_count().max(HITS_MIN), short_count, has_tied: false };
    let mut known_count = None;
    let mut groups = loop {
        let found = searches.run(root).await?;
        let groups = grouping.groups(&found.hits)?;
        if found.count < searches.limit {
            return Ok(groups);
        }
        let has_found_more = known_count.replace(groups.len()) < Some(groups.len());
        if groups.len() >= grouping.group_count || searches.limit >= unfiltered_max || !has_found_more {
            break groups;
        }
        searches.pace(0);
    };
    // A filtered search may find better hits, which an approximate search has missed.
    let sort = |groups: &mut [HitsOfGroup]| groups.sort_by(|(_, a), (_, b)| order(&root.core, &a[0], &b[0]));
    searches.find_others(&mut groups).await?;
    groups.retain(|(_, hits)| !hits.is_empty());
    sort(&mut groups);
    groups.truncate(grouping.group_count);
    searches.fill(&mut groups).await?;
    sort(&mut groups);
    Ok(groups)
}

impl Searches<'_> {
    async fn run(&mut self, level: &Level) -> Result<Keys, Error> {
        let Query { engine, route, grouping, options, .. } = self.query;
        let hits = engine.run_level(route, level, Page { offset: 0, limit: self.limit }, options).await?;
        self.has_tied = is_of_vector(&level.core.ranking) && hits.windows(2).all(|two| two[0].score == two[1].score);
        engine.keys_of(route, level, &hits, grouping, options).await
    }

    /// Sets the limit of the next search, after one that has found or filled `settled_count` groups. The next filter leaves these out, so
    /// the limit follows their number instead of the length of their documents.
    fn pace(&mut self, settled_count: usize) {
        // A search reads all points that tie, whatever its limit is.
        let grown = self.limit.saturating_mul(if self.has_tied { GROWTH * GROWTH } else { GROWTH });
        self.limit = if settled_count == 0 || self.short_count == 0 || self.has_tied {
            grown
        } else {
            self.short_count -= 1;
            settled_count.saturating_mul(self.query.grouping.group_size.max(HITS_MIN)).min(grown)
        };
    }

    /// Adds groups until there are enough of them, or no others.
    async fn find_others(&mut self, groups: &mut Vec<HitsOfGroup>) -> Result<(), Error> {
        let Query { root, grouping, .. } = self.query;
        while groups.len() < grouping.group_count {
            let outside = outside_groups(&grouping.path, groups.iter().map(|(id, _)| id));
            let found = self.run(&narrowed(root, outside)?).await?;
            let others = grouping.others(found.hits, groups)?;
            let other_count = others.len();
            groups.extend(others);
            if found.count < self.limit {
                break;
            }
            self.pace(other_count);
        }
        Ok(())
    }

    /// Fills the groups that lack hits with hits further down the ranking.
    async fn fill(&mut self, groups: &mut [HitsOfGroup]) -> Result<(), Error> {
        let Query { root, grouping, .. } = self.query;
        let short_ones = |groups: &[HitsOfGroup]| -> Vec<_> {
            groups.iter().filter(|(_, hits)| hits.len() < grouping.group_size).map(|(id, _)| id.clone()).collect()
        };
        let mut short = short_ones(groups);
        self.limit = self.limit.max(short.len().saturating_mul(grouping.group_size));
        while !short.is_empty() {
            let inside = self.query.decodable(in_groups(&grouping.path, short.iter())).await;
            let found = self.run(&narrowed(root, inside)?).await?;
            grouping.fill(groups, &short, &found.hits)?;
            if found.count < self.limit {
                break;
            }
            let before = std::mem::replace(&mut short, short_ones(groups));
            self.pace(before.len() - short.len());
        }
        Ok(())
    }
}
