//! What REST and gRPC share of the settings for points that expire (docs/expiry.md).

use quiver_model::collection::Expiry;
use quiver_model::datetime::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::checks::{self, At, Checked, ValidationErrors};

/// When points expire. The first rule that gives a point an expiry time applies; if none does, the point never expires.
/// An update replaces all rules.
#[derive(Debug, Default, Deserialize, Serialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ExpiryConfig {
    /// The field with the time at which a point expires: a datetime, or seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at_key: Option<String>,
    /// The field with a point's time to live, in seconds after its last write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_key: Option<String>,
    /// The time to live of a point, in seconds after its last write.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub ttl_seconds: Option<u64>,
}

impl ExpiryConfig {
    /// The service decides since when they count.
    pub(crate) fn convert(self, errors: &mut ValidationErrors) -> Checked<Expiry> {
        let root = At::Root;
        let at = root.field("expiry_config");
        let ttl_seconds =
            self.ttl_seconds.map(|ttl| checks::at_least(errors, at.field("ttl_seconds"), ttl, 1)).transpose();
        let mut path = |key: Option<String>| key.map(|key| checks::path(errors, &key)).transpose();
        let (expires_at_key, ttl_key) = (path(self.expires_at_key), path(self.ttl_key));
        Ok(Expiry {
            expires_at_key: expires_at_key?,
            ttl_key: ttl_key?,
            ttl_seconds: ttl_seconds?,
            since: Timestamp(0),
        })
    }
}

impl From<&Expiry> for ExpiryConfig {
    fn from(expiry: &Expiry) -> ExpiryConfig {
        ExpiryConfig {
            expires_at_key: expiry.expires_at_key.as_ref().map(ToString::to_string),
            ttl_key: expiry.ttl_key.as_ref().map(ToString::to_string),
            ttl_seconds: expiry.ttl_seconds,
        }
    }
}
