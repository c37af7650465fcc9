//! Keys and tokens (docs/access.md), checked before a request's body is read.
//!
//! Independent of the transport: REST and gRPC pass in the header values.

use std::sync::Arc;

use quiver_service::{Caller, Forbidden, Identity, Need, Rights, note_caller};
use subtle::{Choice, ConstantTimeEq};

use crate::tokens::{Issuer, Tokens, is_token};

/// The keys and tokens that this server accepts. Without any, everyone may do everything.
#[derive(Clone, Default)]
pub struct Keys {
    full: Option<String>,
    full_alternative: Option<String>,
    read_only: Option<String>,
    tokens: Option<Arc<Tokens>>,
}

/// Why a call is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The call has neither a key nor a token.
    #[error("the request has no API key")]
    KeyMissing,
    /// The key is none of this server's, and no valid token. The reason is for operators.
    #[error("unknown API key: {0}")]
    KeyUnknown(&'static str),
    /// The key or token does not suffice.
    #[error(transparent)]
    Forbidden(#[from] Forbidden),
}

impl Keys {
    /// An empty string counts as not set.
    pub fn new(full: Option<String>, full_alternative: Option<String>, read_only: Option<String>) -> Keys {
        let set = |key: Option<String>| key.filter(|text| !text.is_empty());
        Keys { full: set(full), full_alternative: set(full_alternative), read_only: set(read_only), tokens: None }
    }

    /// Accepts tokens, too: those signed with a key with full access, and those of `issuer`.
    pub fn with_tokens(self, issuer: Option<Issuer>) -> Keys {
        let secrets = self.full.iter().chain(&self.full_alternative);
        let tokens = Tokens::new(secrets.map(String::as_bytes), issuer);
        Keys { tokens: Some(Arc::new(tokens)), ..self }
    }

    /// Whether calls need a key or a token.
    pub fn is_required(&self) -> bool {
        let has_key = self.full.is_some() || self.full_alternative.is_some() || self.read_only.is_some();
        has_key || self.tokens.is_some()
    }

    /// Whether tokens are accepted, too.
    pub fn takes_tokens(&self) -> bool {
        self.tokens.is_some()
    }

    /// Who calls an operation with this need, by the key or token `presented` (see [`presented_key`]).
    pub fn caller(&self, presented: Option<&str>, need: Need) -> Result<Caller, Denied> {
        if need == Need::Nothing {
            return Ok(Caller::new(Rights::Full, need, None)?);
        }
        // Unless a key or token tells more.
        note_caller(Identity::Unknown);
        if !self.is_required() {
            return Ok(Caller::new(Rights::Full, need, None)?);
        }
        let presented = presented.ok_or(Denied::KeyMissing)?;
        // Every key is compared, in constant time, so that the duration does not reveal which one nearly matched.
        let keys = [
            (equals(&self.full, presented), "api_key", Rights::Full),
            (equals(&self.full_alternative, presented), "alt_api_key", Rights::Full),
            (equals(&self.read_only, presented), "read_only_api_key", Rights::ReadOnly),
        ];
        let (rights, requires) = match keys.into_iter().find(|(is_equal, ..)| bool::from(*is_equal)) {
            Some((_, setting, rights)) => {
                note_caller(Identity::Key { setting });
                (rights, None)
            }
            None => {
                let rights = match &self.tokens {
                    Some(tokens) => tokens.rights(presented),
                    None if is_token(presented) => Err("it is a token, and service.jwt_rbac is off"),
                    None => Err("it is not a key of this server"),
                };
                rights.map_err(Denied::KeyUnknown)?
            }
        };
        Ok(Caller::new(rights, need, requires)?)
    }
}

/// The key of a call: its `api-key` header or metadata, else the token of `authorization: Bearer TOKEN`.
pub fn presented_key<'a>(api_key: Option<&'a str>, authorization: Option<&'a str>) -> Option<&'a str> {
    api_key.or_else(|| {
        let (scheme, token) = authorization?.trim().split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| token.trim_start())
    })
}

fn equals(key: &Option<String>, presented: &str) -> Choice {
    match key {
        Some(key) => key.as_bytes().ct_eq(presented.as_bytes()),
        None => Choice::from(0),
    }
}

#[cfg(test)]
mod tests {
    use quiver_service::with_trace;

    use super::*;

    fn keys() -> Keys {
        Keys::new(Some("full".into()), Some("other".into()), Some("ro".into()))
    }

    const NO_KEY: Denied = Denied::KeyUnknown("it is not a key of this server");

    fn check(keys: &Keys, presented: Option<&str>, need: Need) -> Result<(), Denied> {
        keys.caller(presented, need).map(drop)
    }

    #[test]
    fn without_keys_every_call_is_allowed() {
        let none = Keys::new(None, Some(String::new()), None);
        assert!(!none.is_required());
        assert_eq!(check(&none, None, Need::Manage), Ok(()));
        assert_eq!(check(&none, Some("anything"), Need::Manage), Ok(()));
    }

    #[test]
    fn each_key_grants_its_access() {
        let read_only = Err(Denied::Forbidden(Forbidden::ReadOnly));
        let cases = [
            (None, Need::Nothing, Ok(())),
            (None, Need::AnyRight, Err(Denied::KeyMissing)),
            (None, Need::Manage, Err(Denied::KeyMissing)),
            (Some("full"), Need::Manage, Ok(())),
            (Some("other"), Need::WritePoints, Ok(())),
            (Some("ro"), Need::AnyRight, Ok(())),
            (Some("ro"), Need::ReadPoints, Ok(())),
            (Some("ro"), Need::ReadCollection, Ok(())),
            (Some("ro"), Need::ReadSnapshots, Ok(())),
            (Some("ro"), Need::ReadServer, Ok(())),
            (Some("ro"), Need::WritePoints, read_only.clone()),
            (Some("ro"), Need::WriteCollection, read_only.clone()),
            (Some("ro"), Need::Manage, read_only),
            (Some("wrong"), Need::Nothing, Ok(())),
            (Some("wrong"), Need::ReadPoints, Err(NO_KEY)),
            (Some("ful"), Need::ReadPoints, Err(NO_KEY)),
            (Some("full "), Need::Manage, Err(NO_KEY)),
            (Some(""), Need::ReadPoints, Err(NO_KEY)),
        ];
        for (presented, need, want) in cases {
            assert_eq!(check(&keys(), presented, need), want, "{presented:?} {need:?}");
        }
    }

    #[tokio::test]
    async fn it_is_noted_by_which_key_a_caller_is_known() {
        for (presented, need, want) in [
            (Some("full"), Need::Manage, Some(Identity::Key { setting: "api_key" })),
            (Some("other"), Need::Manage, Some(Identity::Key { setting: "alt_api_key" })),
            (Some("ro"), Need::ReadPoints, Some(Identity::Key { setting: "read_only_api_key" })),
            // Also where it does not suffice.
            (Some("ro"), Need::Manage, Some(Identity::Key { setting: "read_only_api_key" })),
            (Some("wrong"), Need::ReadPoints, Some(Identity::Unknown)),
            (None, Need::ReadPoints, Some(Identity::Unknown)),
            (Some("full"), Need::Nothing, None),
        ] {
            let (_, trace) = with_trace(async { keys().caller(presented, need).is_ok() }).await;
            assert_eq!(trace.caller, want, "{presented:?} {need:?}");
        }
        let (_, trace) = with_trace(async { Keys::default().caller(None, Need::ReadPoints).is_ok() }).await;
        assert_eq!(trace.caller, Some(Identity::Unknown));
    }

    #[test]
    fn a_read_only_key_alone_requires_a_key_of_every_call() {
        let keys = Keys::new(None, None, Some("ro".into()));
        assert_eq!(check(&keys, None, Need::ReadPoints), Err(Denied::KeyMissing));
        assert_eq!(check(&keys, Some("ro"), Need::Manage), Err(Denied::Forbidden(Forbidden::ReadOnly)));
        assert_eq!(check(&keys, Some(""), Need::Manage), Err(NO_KEY));
        let off = Denied::KeyUnknown("it is a token, and service.jwt_rbac is off");
        assert_eq!(check(&keys, Some("eyJhbGciOiJIUzI1NiJ9.e30.c2lnbmVk"), Need::ReadPoints), Err(off));
    }

    #[test]
    fn an_issuer_alone_requires_a_token_of_every_call() {
        let keys = Keys::default().with_tokens(None);
        assert_eq!(check(&keys, None, Need::ReadPoints), Err(Denied::KeyMissing));
        assert!(matches!(check(&keys, Some("x"), Need::ReadPoints), Err(Denied::KeyUnknown(_))));
    }

    #[test]
    fn the_key_comes_from_either_header() {
        assert_eq!(presented_key(Some("a"), Some("Bearer b")), Some("a"));
        assert_eq!(presented_key(None, Some("bearer  b c")), Some("b c"));
        assert_eq!(presented_key(None, Some("Basic b")), None);
        assert_eq!(presented_key(None, Some("Bearer")), None);
        assert_eq!(presented_key(None, None), None);
    }
}
