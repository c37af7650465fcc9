//! How a collection is spread over shards.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a collection's points are spread over its shards: by their ids, or by the shard key that each write names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShardingMethod {
    Auto,
    Custom,
}

/// Names a set of shards of a collection with custom sharding.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ShardKey {
    Number(u64),
    Keyword(String),
}

impl fmt::Display for ShardKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ShardKey::Number(number) => write!(f, "{number}"),
            ShardKey::Keyword(text) => write!(f, "\"{text}\""),
        }
    }
}

/// The shards of a collection with custom sharding that a request is meant for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ShardKeySelector {
    /// Those of these keys; at least one.
    Keys(Vec<ShardKey>),
    /// Those of `target`, or those of `fallback` if there is no such key.
    WithFallback { target: ShardKey, fallback: ShardKey },
}
