//! JSON Web Tokens (docs/access.md): whether the signature is by a known key, and what the claims allow.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use parking_lot::Mutex;
use quiver_model::Path;
use quiver_model::collection::StrictModeConfig;
use quiver_service::{CollectionMode, CollectionRights, Identity, RequiredPoint, Rights, Tenant, note_caller};
use ring::hmac;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

use crate::key_set::CurrentKeys;
use crate::limiter::Limiter;
use crate::reserved_key;

/// Clocks of those who make tokens may differ from ours by this much, in seconds.
const LEEWAY_S: f64 = 30.0;
/// How long a token whose signature was valid is known by its text. Its times are checked at every call.
const VERIFIED_FOR: Duration = Duration::from_secs(5);
/// Tokens that are known; then all are forgotten.
const VERIFIED_MAX: usize = 1_000;

/// Why a text is no valid token, for operators.
type Reason = &'static str;

const UNKNOWN: Reason = "it is neither a key of this server nor a well-formed token";
const UNSIGNED: Reason = "the token is not signed by a known key";
const UNCLEAR: Reason = "a claim of the token is not understood: `access` is \"m\", \"r\" or a list of rights, and `exp` and \
                         `nbf` are numbers (docs/access.md)";
/// Seconds since 1970 in the year 5138, and milliseconds in 1973.
const MILLISECONDS_FROM: f64 = 1e11;

/// Limits of strict mode that a tenant can have of its own.
const TENANT_LIMITS: [&str; 5] = [
    "max_points_count",
    "max_collection_vector_size_bytes",
    "max_collection_payload_size_bytes",
    "read_rate_limit",
    "write_rate_limit",
];

/// Someone else whose tokens are accepted.
pub struct Issuer {
    /// Its keys, which may change.
    pub keys: Arc<CurrentKeys>,
    /// The wanted claim `iss`; `None`: any.
    pub name: Option<String>,
    /// What the claim `aud` must have; `None`: any.
    pub audience: Option<String>,
    /// For tokens without the claim `access`; the first that is for a token counts.
    pub access: Vec<AccessRule>,
}

/// Gives an access to the tokens in which a claim has this value.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessRule {
    #[serde(default = "subject")]
    claim: String,
    value: String,
    /// What the claim `access` would be.
    access: Access,
}

fn subject() -> String {
    "sub".to_owned()
}

/// Verifies tokens.
pub(crate) struct Tokens {
    secrets: Vec<hmac::Key>,
    issuer: Option<Issuer>,
    /// By their texts, with the time of the verification. Locked briefly.
    verified: Mutex<HashMap<String, (Instant, Arc<Token>)>>,
}

/// A token with a valid signature.
struct Token {
    /// Whose it is.
    subject: Option<Arc<str>>,
    rights: Rights,
    requires: Option<Arc<RequiredPoint>>,
    /// Seconds since the epoch.
    begins: f64,
    ends: f64,
}

/// The parts of a token.
struct Parts<'a> {
    header: Header,
    claims: &'a str,
    /// The first two parts.
    signed: &'a [u8],
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    /// Extensions that must be understood. None is.
    #[serde(default, deserialize_with = "given")]
    crit: Option<IgnoredAny>,
}

/// For members that restrict a token if they are there. A null is not taken for an absent one: it may stand for a value that the
/// token's maker did not find.
fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(value: D) -> Result<Option<T>, D::Error> {
    T::deserialize(value).map(Some)
}

#[derive(Deserialize)]
struct Claims {
    /// The standard's name, and Qdrant's. For the audit log only, so any type will do.
    sub: Option<Value>,
    subject: Option<Value>,
    #[serde(default, deserialize_with = "given")]
    nbf: Option<f64>,
    #[serde(default, deserialize_with = "given")]
    exp: Option<f64>,
    iss: Option<String>,
    aud: Option<Audience>,
    access: Option<Access>,
    #[serde(default, deserialize_with = "given")]
    value_exists: Option<ValueExists>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Audience {
    One(String),
    Several(Vec<String>),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Access {
    ToAll(Mode),
    ToCollections(Vec<CollectionAccess>),
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum Mode {
    #[serde(rename = "r")]
    Read,
    #[serde(rename = "m")]
    Manage,
}

/// An unknown member could be a restriction, so it makes the token invalid.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CollectionAccess {
    collection: String,
    access: ModeOfCollection,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    payload: Option<BTreeMap<Path, Value>>,
    #[serde(default, deserialize_with = "given", skip_serializing_if = "Option::is_none")]
    limits: Option<BTreeMap<String, u64>>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
enum ModeOfCollection {
    #[serde(rename = "r")]
    Read,
    #[serde(rename = "prw")]
    ReadWritePoints,
    #[serde(rename = "rw")]
    ReadWrite,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ValueExists {
    collection: String,
    matches: Vec<FieldValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FieldValue {
    key: Path,
    value: Value,
}

impl Tokens {
    /// Accepts tokens signed with one of `secrets`, and those of `issuer`.
    pub(crate) fn new<'a>(secrets: impl Iterator<Item = &'a [u8]>, issuer: Option<Issuer>) -> Tokens {
        let secrets = secrets.map(|secret| hmac::Key::new(hmac::HMAC_SHA256, secret)).collect();
        Tokens { secrets, issuer, verified: Mutex::default() }
    }

    /// The rights of a valid token, and the point that must exist for it to be valid. Notes whose token it is.
    pub(crate) fn rights(&self, text: &str) -> Result<(Rights, Option<Arc<RequiredPoint>>), Reason> {
        let now =
            SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_err(|_| "the server's clock is wrong")?;
        let now = now.as_secs_f64();
        let token = self.known(text).map_or_else(|| self.verified(text), Ok)?;
        if token.begins > now + LEEWAY_S {
            return Err("the token is not valid yet");
        }
        if token.ends < now - LEEWAY_S {
            return Err("the token has expired");
        }
        note_caller(Identity::Token { subject: token.subject.clone() });
        Ok((token.rights.clone(), token.requires.clone()))
    }

    fn known(&self, text: &str) -> Option<Arc<Token>> {
        let verified = self.verified.lock();
        let (at, token) = verified.get(text)?;
        (at.elapsed() < VERIFIED_FOR).then(|| Arc::clone(token))
    }

    fn verified(&self, text: &str) -> Result<Arc<Token>, Reason> {
        static LOGGED: Limiter = Limiter::new(1, Duration::from_secs(60));
        let token = Arc::new(self.verify(text)?);
        if token.ends.is_finite() && token.ends >= MILLISECONDS_FROM && LOGGED.allows() {
            let subject = token.subject.as_deref();
            tracing::warn!(
                subject,
                "the token's expiry is thousands of years away: `exp` is in seconds, not in milliseconds"
            );
        }
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(text.to_owned(), (Instant::now(), Arc::clone(&token)));
        Ok(token)
    }

    fn verify(&self, text: &str) -> Result<Token, Reason> {
        let Parts { header, claims, signed, signature } = parts(text).ok_or(UNKNOWN)?;
        if header.crit.is_some() {
            return Err("the token requires unsupported extensions (crit)");
        }
        // A key is tried for its own algorithm only, whatever the token says.
        let is_ours =
            header.alg == "HS256" && self.secrets.iter().any(|secret| hmac::verify(secret, signed, &signature).is_ok());
        if is_ours {
            return decoded(claims).and_then(Claims::token).ok_or(UNCLEAR);
        }
        let (algorithm, id) = (header.alg.as_str(), header.kid.as_deref());
        let has_signed = |issuer: &&Issuer| issuer.keys.verify(algorithm, id, signed, &signature);
        self.issuer.as_ref().filter(has_signed).ok_or(UNSIGNED)?.token(claims)
    }
}

/// Whether a text has the form of a token.
pub(crate) fn is_token(text: &str) -> bool {
    parts(text).is_some()
}

fn parts(text: &str) -> Option<Parts<'_>> {
    let (signed, signature) = text.rsplit_once('.')?;
    let (header, claims) = signed.split_once('.')?;
    let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?;
    Some(Parts { header: decoded(header)?, claims, signed: signed.as_bytes(), signature })
}

/// A part of a token.
fn decoded<T: DeserializeOwned>(part: &str) -> Option<T> {
    reserved_key::parse_json(&BASE64_URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

impl AccessRule {
    /// Whether its access has a meaning.
    pub fn is_valid(&self) -> bool {
        self.access.clone().rights().is_some()
    }

    fn is_for(&self, claims: &Map<String, Value>) -> bool {
        let is_wanted = |value: &Value| value.as_str() == Some(self.value.as_str());
        match claims.get(&self.claim) {
            // Such as groups.
            Some(Value::Array(values)) => values.iter().any(is_wanted),
            value => value.is_some_and(is_wanted),
        }
    }
}

impl Issuer {
    /// The token with these claims, whose signature is valid.
    fn token(&self, part: &str) -> Result<Token, Reason> {
        let both = decoded(part).zip(decoded(part));
        let (mut claims, all): (Claims, Map<String, Value>) = both.ok_or(UNCLEAR)?;
        // A null is not taken for an absent claim: it may stand for an access that the issuer did not find.
        if !all.contains_key("access") {
            claims.access = self.access.iter().find(|rule| rule.is_for(&all)).map(|rule| rule.access.clone());
        }
        if !self.accepts(&claims) {
            return Err("the token is from another issuer (iss) or for another audience (aud)");
        }
        claims.token().ok_or(UNCLEAR)
    }

    fn accepts(&self, claims: &Claims) -> bool {
        let is_for = |wanted: &String| match &claims.aud {
            Some(Audience::One(audience)) => audience == wanted,
            Some(Audience::Several(audiences)) => audiences.contains(wanted),
            None => false,
        };
        (self.name.is_none() || self.name == claims.iss) && self.audience.as_ref().is_none_or(is_for)
    }
}

impl Claims {
    /// `None`: they have a meaning that this server does not know.
    fn token(self) -> Option<Token> {
        let rights = match self.access {
            Some(access) => access.rights()?,
            None => Rights::Collections(Arc::default()),
        };
        let requires = match self.value_exists {
            Some(ValueExists { collection, matches }) => {
                let fields: Vec<(Path, Value)> = matches.into_iter().map(|one| (one.key, one.value)).collect();
                Some(Arc::new(RequiredPoint::new(collection, &fields)?))
            }
            None => None,
        };
        let subject = self.sub.or(self.subject).map(|subject| match subject {
            Value::String(text) => text.into(),
            other => other.to_string().into(),
        });
        Some(Token {
            subject,
            rights,
            requires,
            begins: self.nbf.unwrap_or(f64::NEG_INFINITY),
            ends: self.exp.unwrap_or(f64::INFINITY),
        })
    }
}

impl Access {
    /// `None`: it has a meaning that this server does not know.
    fn rights(self) -> Option<Rights> {
        match self {
            Access::ToAll(Mode::Manage) => Some(Rights::Full),
            Access::ToAll(Mode::Read) => Some(Rights::ReadOnly),
            Access::ToCollections(list) => to_collections(list),
        }
    }
}

fn to_collections(list: Vec<CollectionAccess>) -> Option<Rights> {
    let rights = |one: CollectionAccess| {
        let mode = match one.access {
            ModeOfCollection::Read => CollectionMode::Read,
            ModeOfCollection::ReadWritePoints => CollectionMode::ReadWritePoints,
            ModeOfCollection::ReadWrite => CollectionMode::ReadWrite,
        };
        let tenant = match (one.payload, one.limits) {
            (Some(fields), limits) => {
                let limits = limits.map_or(Some(StrictModeConfig::default()), tenant_limits)?;
                Some(Arc::new(Tenant::new(fields.into_iter().collect())?.with_limits(limits)))
            }
            (None, None) => None,
            // A whole collection has those of its strict mode.
            (None, Some(_)) => return None,
        };
        Some(CollectionRights { collection: one.collection, mode, tenant })
    };
    let rights: Arc<[CollectionRights]> = list.into_iter().map(rights).collect::<Option<_>>()?;
    // Of two entries for a collection it would not be clear which one counts.
    let count = rights.iter().map(|one| one.collection.as_str()).collect::<BTreeSet<_>>().len();
    (count == rights.len()).then_some(Rights::Collections(rights))
}

/// `None`: there is none, or one that a tenant cannot have.
fn tenant_limits(given: BTreeMap<String, u64>) -> Option<StrictModeConfig> {
    let are_known = !given.is_empty() && given.keys().all(|name| TENANT_LIMITS.contains(&name.as_str()));
    let limits = serde_json::to_value(given).ok().filter(|_| are_known)?;
    serde_json::from_value(limits).ok()
}

#[cfg(test)]
#[path = "tokens_tests.rs"]
mod tests;
