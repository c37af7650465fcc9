//! When the points of a collection expire (docs/expiry.md). That follows from a point's payload alone, so it is the same on all
//! replicas, and in every copy and snapshot.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::datetime::Timestamp;
use crate::payload::{Node, ResultPayload};
use crate::{Path, Payload};

/// The member of a payload that has the time of the point's last write, in seconds since 1970.
pub const WRITTEN_AT_KEY: &str = "_written_at";

/// Of these rules the first one counts that gives a point a time. Without any the point stays.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The field with the time at which a point expires: a datetime, or seconds since 1970.
    pub expires_at_key: Option<Path>,
    /// The field with the seconds that a point lasts after its last write.
    pub ttl_key: Option<Path>,
    /// The same for all points.
    pub ttl_seconds: Option<u64>,
    /// Since when writes are timed. Points that were written earlier are as old as this.
    pub since: Timestamp,
}

impl Expiry {
    /// Whether no point expires.
    pub fn is_empty(&self) -> bool {
        self.expires_at_key.is_none() && !self.has_ttl()
    }

    /// Returns the top-level keys of a payload that decide when its point expires.
    pub fn payload_keys(&self) -> BTreeSet<&str> {
        let paths = self.expires_at_key.iter().chain(&self.ttl_key);
        paths.map(|path| path.first.as_str()).chain([WRITTEN_AT_KEY]).collect()
    }

    /// Whether writes are timed.
    pub fn has_ttl(&self) -> bool {
        self.ttl_key.is_some() || self.ttl_seconds.is_some()
    }

    /// These rules in the place of `older` ones: points keep the age that they have.
    pub fn replacing(&self, older: Option<&Expiry>) -> Option<Expiry> {
        let since = older.filter(|older| older.has_ttl()).map_or(self.since, |older| older.since);
        (!self.is_empty()).then(|| Expiry { since, ..self.clone() })
    }

    /// When a point with this payload expires, if it does.
    pub fn expires_at(&self, payload: &Payload) -> Option<Timestamp> {
        self.expires_at_in::<&Value>(&payload.0)
    }

    /// Like [`Expiry::expires_at`], for a payload in either form.
    pub fn expires_at_in<'a, N: Node<'a>>(&self, payload: N::Object) -> Option<Timestamp> {
        let time = |value: &Value| value.as_str().map_or_else(|| micros(value), |text| Some(Timestamp::parse(text)?.0));
        if let Some(at) = greatest::<N>(self.expires_at_key.as_ref(), payload, time) {
            return Some(Timestamp(at));
        }
        let ttl =
            greatest::<N>(self.ttl_key.as_ref(), payload, micros).or_else(|| micros(&self.ttl_seconds?.into()))?;
        let written_at = N::member(payload, WRITTEN_AT_KEY).and_then(|at| micros(&at.leaf()));
        let written_at = written_at.map_or(self.since.0, |at| at.max(self.since.0));
        Some(Timestamp(written_at.saturating_add(ttl)))
    }

    /// Whether a point with this payload has expired by `now`.
    pub fn is_expired(&self, payload: &Payload, now: Timestamp) -> bool {
        self.expires_at(payload).is_some_and(|at| at <= now)
    }

    /// Like [`Expiry::is_expired`], for a payload in either form.
    pub fn is_stored_expired(&self, payload: &ResultPayload, now: Timestamp) -> bool {
        match payload {
            ResultPayload::Parsed(payload) => self.is_expired(payload, now),
            ResultPayload::Text(json) => self.expires_at_in::<&RawValue>(json.as_object()).is_some_and(|at| at <= now),
        }
    }
}

/// Notes the time of a write in a payload, rounded up to a millisecond.
pub fn note_written_at(payload: &mut Payload, at: Timestamp) {
    let millis = at.0.saturating_add(999).div_euclid(1_000);
    payload.0.insert(WRITTEN_AT_KEY.to_owned(), Value::from(millis as f64 / 1e3));
}

/// A number of seconds, to the millisecond: then it is the same before and after it was stored as text.
fn micros(seconds: &Value) -> Option<i64> {
    // The cast saturates.
    Some(((seconds.as_f64()? * 1e3).round() as i64).saturating_mul(1_000))
}

/// The greatest of the field's elements that `read` takes.
fn greatest<'a, N: Node<'a>>(
    key: Option<&Path>,
    payload: N::Object,
    read: impl Fn(&Value) -> Option<i64>,
) -> Option<i64> {
    let mut greatest = None;
    key?.any_in(payload, &mut |value: N| {
        value.any_value(|element| {
            greatest = greatest.max(read(&element.leaf()));
            false
        })
    });
    greatest
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SECOND: i64 = 1_000_000;

    fn all_rules() -> Expiry {
        let (expires_at_key, ttl_key) = ("until".parse().ok(), "ttl".parse().ok());
        Expiry { expires_at_key, ttl_key, ttl_seconds: Some(60), since: Timestamp(1_000 * SECOND) }
    }

    fn seconds(expiry: &Expiry, payload: Value) -> Option<f64> {
        expiry.expires_at(&Payload(payload.as_object().unwrap().clone())).map(|at| at.0 as f64 / 1e6)
    }

    #[test]
    fn the_first_rule_counts_that_gives_a_time() {
        for (payload, want) in [
            (json!({"until": "1970-01-01T00:02:00Z", "ttl": 5}), 120.0),
            (json!({"until": [7.5, "1970-01-01T00:00:03Z", "soon"]}), 7.5),
            (json!({"until": "soon", "ttl": 5, "_written_at": 2_000}), 2_005.0),
            (json!({"until": null, "ttl": "5", "_written_at": 2_000}), 2_060.0),
            (json!({"_written_at": 3}), 1_060.0),
            (json!({}), 1_060.0),
            (json!({"ttl": 1e300}), i64::MAX as f64 / 1e6),
        ] {
            assert_eq!(seconds(&all_rules(), payload.clone()), Some(want), "{payload}");
        }
        assert_eq!(seconds(&Expiry { ttl_seconds: None, ..all_rules() }, json!({"_written_at": 2_000})), None);
    }

    #[test]
    fn a_point_lasts_at_least_its_ttl() {
        let (mut payload, at) = (Payload::default(), 1_798_236_000 * SECOND + 123_001);
        note_written_at(&mut payload, Timestamp(at));
        assert!(!all_rules().is_expired(&payload, Timestamp(at + 60 * SECOND)));
        assert!(all_rules().is_expired(&payload, Timestamp(at + 60 * SECOND + 999)));
    }

    #[test]
    fn points_keep_their_age_while_writes_are_timed() {
        let newer = Expiry { since: Timestamp(5_000 * SECOND), ..all_rules() };
        let untimed = Expiry { ttl_key: None, ttl_seconds: None, ..all_rules() };
        assert_eq!(newer.replacing(Some(&all_rules())), Some(all_rules()));
        assert_eq!(newer.replacing(Some(&untimed)), Some(newer.clone()));
        assert_eq!(Expiry { expires_at_key: None, ..untimed }.replacing(Some(&newer)), None);
    }
}
