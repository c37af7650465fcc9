//! The public keys of an issuer of tokens: a JSON Web Key Set (RFC 7517), and where it is by the issuer's discovery document
//! (OpenID Connect Discovery 1.0).

use arc_swap::ArcSwap;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::signature::{ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::Notify;

/// The bytes of a coordinate of P-256.
const COORDINATE_BYTES: usize = 32;

/// Keys for RS256 and ES256. A set may have others, which are ignored.
#[derive(Default)]
pub struct KeySet(Vec<IssuerKey>);

/// An issuer's keys now; none at first. Whoever reads them, from a file or over HTTP, replaces them here.
#[derive(Default)]
pub struct CurrentKeys {
    /// The last ones that could be read.
    pub set: ArcSwap<KeySet>,
    /// Notified when a token names a key that is not among them.
    pub unknown_named: Notify,
}

/// Why a text is no usable key set, or no discovery document of the issuer.
#[derive(Debug, thiserror::Error)]
pub enum KeySetError {
    /// No JSON, or of another shape.
    #[error("it is not a JSON Web Key Set: {0}")]
    Malformed(#[from] serde_json::Error),
    /// There is no key for RS256 or ES256.
    #[error("it has no key for RS256 or ES256")]
    NoKey,
    /// No JSON, or of another shape.
    #[error("it is not an OpenID Connect discovery document: {0}")]
    NoDiscovery(serde_json::Error),
    /// Tokens of this issuer are not wanted.
    #[error("it is the discovery document of the issuer {0}")]
    OtherIssuer(String),
}

#[derive(Deserialize)]
struct DiscoveryBody {
    issuer: String,
    jwks_uri: String,
}

struct IssuerKey {
    id: Option<String>,
    key: PublicKey,
}

enum PublicKey {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    P256(UnparsedPublicKey<Vec<u8>>),
}

/// Each key is read by itself: those that are not understood are to be ignored (section 5).
#[derive(Deserialize)]
struct KeySetBody {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct KeyBody {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    /// Of an RSA key: the modulus and the exponent.
    n: Option<String>,
    e: Option<String>,
    /// Of a key on a curve: its name, and a point.
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

/// The URL of an issuer's discovery document.
pub fn discovery_url(issuer: &str) -> String {
    format!("{}/.well-known/openid-configuration", issuer.strip_suffix('/').unwrap_or(issuer))
}

/// The URL of an issuer's key set, which its discovery document has.
pub fn key_set_url(issuer: &str, document: &str) -> Result<String, KeySetError> {
    let body: DiscoveryBody = serde_json::from_str(document).map_err(KeySetError::NoDiscovery)?;
    if body.issuer == issuer { Ok(body.jwks_uri) } else { Err(KeySetError::OtherIssuer(body.issuer)) }
}

impl CurrentKeys {
    /// As [`KeySet::verifies`].
    pub(crate) fn verify(&self, algorithm: &str, id: Option<&str>, signed: &[u8], signature: &[u8]) -> bool {
        let set = self.set.load();
        if id.is_some_and(|id| !set.has(id)) {
            self.unknown_named.notify_one();
        }
        set.verifies(algorithm, id, signed, signature)
    }
}

impl KeySet {
    /// Reads the JSON of a key set.
    pub fn parse(text: &str) -> Result<KeySet, KeySetError> {
        let body: KeySetBody = serde_json::from_str(text)?;
        let key = |one: Value| {
            let body = KeyBody::deserialize(one).ok()?;
            Some(IssuerKey { key: body.public_key()?, id: body.kid })
        };
        let keys: Vec<IssuerKey> = body.keys.into_iter().filter_map(key).collect();
        if keys.is_empty() { Err(KeySetError::NoKey) } else { Ok(KeySet(keys)) }
    }

    /// Whether it verifies nothing.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a key may be the one with this id.
    fn has(&self, id: &str) -> bool {
        self.0.iter().any(|one| one.id.as_deref().is_none_or(|own| own == id))
    }

    /// Whether a key for this algorithm made the signature; the one with this id, if the token names one.
    fn verifies(&self, algorithm: &str, id: Option<&str>, signed: &[u8], signature: &[u8]) -> bool {
        let is_meant = |one: &&IssuerKey| id.is_none() || one.id.is_none() || one.id.as_deref() == id;
        self.0.iter().filter(is_meant).any(|one| match (&one.key, algorithm) {
            (PublicKey::Rsa(key), "RS256") => key.verify(&RSA_PKCS1_2048_8192_SHA256, signed, signature).is_ok(),
            (PublicKey::P256(key), "ES256") => key.verify(signed, signature).is_ok(),
            _ => false,
        })
    }
}

impl KeyBody {
    /// `None`: a key for something else, or an incomplete one.
    fn public_key(&self) -> Option<PublicKey> {
        let bytes = |text: &Option<String>| BASE64_URL_SAFE_NO_PAD.decode(text.as_deref()?).ok();
        let is_for = |algorithm: &str| self.alg.as_deref().is_none_or(|alg| alg == algorithm);
        if self.usage.as_deref().is_some_and(|usage| usage != "sig") {
            return None;
        }
        match self.kty.as_str() {
            "RSA" if is_for("RS256") => {
                // Some issuers write a zero in front, which the RFC forbids.
                let n = bytes(&self.n)?.into_iter().skip_while(|byte| *byte == 0).collect();
                Some(PublicKey::Rsa(RsaPublicKeyComponents { n, e: bytes(&self.e)? }))
            }
            "EC" if is_for("ES256") && self.crv.as_deref() == Some("P-256") => {
                let (x, y) = (bytes(&self.x)?, bytes(&self.y)?);
                let is_whole = x.len() == COORDINATE_BYTES && y.len() == COORDINATE_BYTES;
                // 4: an uncompressed point follows.
                let point = || [&[4][..], &x, &y].concat();
                is_whole.then(|| PublicKey::P256(UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point())))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    // The examples of RFC 7515, appendices A.2 and A.3: two keys, the claims of a token, and its signatures.
    const MODULUS: &str = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0\
        Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-\
        KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q\
        2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ";
    const CLAIMS: &str = "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cn\
        VlfQ";
    const RS256: &str = "cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp\
        5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRm\
        B_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLI\
        hWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
    const ES256: &str = "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q";

    fn set() -> KeySet {
        let (x, y) = ("f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU", "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0");
        let keys = json!([
            {"kty": "oct", "k": "AyM1SysPpbyDfgZld3umj1qz", "kid": "a"},
            {"kid": "without a type"},
            {"kty": "RSA", "kid": 7, "e": "AQAB", "n": MODULUS},
            "no key",
            {"kty": "RSA", "kid": "a", "use": "sig", "alg": "RS256", "e": "AQAB", "n": MODULUS},
            {"kty": "EC", "crv": "P-256", "x": x, "y": y},
        ]);
        KeySet::parse(&json!({ "keys": keys }).to_string()).unwrap()
    }

    #[test]
    fn signatures_of_the_rfc_are_verified_by_the_key_of_their_algorithm_only() {
        let set = set();
        let signed = |algorithm: &str| {
            let header = BASE64_URL_SAFE_NO_PAD.encode(format!("{{\"alg\":\"{algorithm}\"}}"));
            format!("{header}.{CLAIMS}").into_bytes()
        };
        let bytes = |text: &str| BASE64_URL_SAFE_NO_PAD.decode(text).unwrap();
        for (algorithm, id, signature, want) in [
            ("RS256", None, RS256, true),
            ("RS256", Some("a"), RS256, true),
            ("RS256", Some("b"), RS256, false),
            ("ES256", None, ES256, true),
            ("ES256", Some("b"), ES256, true),
            ("ES256", None, RS256, false),
            ("RS256", None, ES256, false),
        ] {
            let signature = bytes(signature);
            let found = set.verifies(algorithm, id, &signed(algorithm), &signature);
            assert_eq!(found, want, "{algorithm} {id:?}");
            for other in ["none", "HS256", "RS384", "rs256", ""] {
                assert!(!set.verifies(other, id, &signed(algorithm), &signature), "{other}");
            }
            assert!(!set.verifies(algorithm, id, &signed("RS255"), &signature), "another text");
        }
    }

    #[test]
    fn a_token_by_an_unknown_key_asks_for_the_keys_again() {
        let asks = |keys: &str, id: Option<&str>| {
            let current =
                CurrentKeys { set: ArcSwap::from_pointee(KeySet::parse(keys).unwrap()), ..CurrentKeys::default() };
            assert!(!current.verify("RS256", id, b"text", b"no signature"));
            current.unknown_named.notified().now_or_never().is_some()
        };
        let named = r#"{"keys": [{"kty": "RSA", "e": "AQAB", "n": "AQAB", "kid": "a"}]}"#;
        assert!(asks(named, Some("b")));
        assert!(!asks(named, Some("a")) && !asks(named, None));
        assert!(!asks(r#"{"keys": [{"kty": "RSA", "e": "AQAB", "n": "AQAB"}]}"#, Some("b")), "it may be this one");
    }

    #[test]
    fn the_discovery_document_of_the_issuer_has_the_url_of_its_keys() {
        let document = r#"{"issuer": "https://a.example/b", "jwks_uri": "https://c.example", "more": []}"#;
        assert_eq!(key_set_url("https://a.example/b", document).unwrap(), "https://c.example");
        assert!(matches!(key_set_url("https://a.example/b/", document), Err(KeySetError::OtherIssuer(_))));
        assert!(matches!(key_set_url("https://a.example", "{}"), Err(KeySetError::NoDiscovery(_))));
        for issuer in ["https://a.example/b", "https://a.example/b/"] {
            assert_eq!(discovery_url(issuer), "https://a.example/b/.well-known/openid-configuration");
        }
    }

    #[test]
    fn sets_without_a_usable_key_are_refused() {
        for text in [
            "",
            "{}",
            "[]",
            r#"{"keys": []}"#,
            r#"{"keys": [{"kty": "RSA", "e": "AQAB"}]}"#,
            r#"{"keys": [{"kty": "RSA", "e": "AQAB", "n": "AQAB", "use": "enc"}]}"#,
            r#"{"keys": [{"kty": "RSA", "e": "AQAB", "n": "AQAB", "alg": "RS512"}]}"#,
            r#"{"keys": [{"kty": "EC", "crv": "P-256", "x": "AQAB", "y": "AQAB"}]}"#,
        ] {
            assert!(KeySet::parse(text).is_err(), "{text}");
        }
    }
}
