//! Which tokens are valid, and the rights that they give.

use quiver_service::with_trace;
use serde_json::json;

use super::*;

const SECRET: &[u8] = b"secret";

fn tokens() -> Tokens {
    Tokens::new([SECRET, b"other"].into_iter(), None)
}

fn part(value: &Value) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(value.to_string())
}

fn signed_by(secret: &[u8], header: &Value, claims: &Value) -> String {
    let signed = format!("{}.{}", part(header), part(claims));
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), signed.as_bytes());
    format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(tag))
}

fn token(claims: &Value) -> String {
    signed_by(SECRET, &json!({"alg": "HS256", "typ": "JWT"}), claims)
}

fn rights(claims: &Value) -> Option<Rights> {
    tokens().rights(&token(claims)).ok().map(|(rights, _)| rights)
}

fn in_seconds(seconds: f64) -> f64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs_f64() + seconds
}

#[test]
fn the_claim_access_gives_rights() {
    let to = |collection: &str, mode, tenant: Option<(&str, Value)>| {
        let tenant = tenant.map(|(path, value)| Arc::new(Tenant::new(vec![(path.parse().unwrap(), value)]).unwrap()));
        CollectionRights { collection: collection.to_owned(), mode, tenant }
    };
    assert_eq!(rights(&json!({"access": "m"})), Some(Rights::Full));
    assert_eq!(rights(&json!({"access": "r", "sub": "x", "subject": "y", "iat": 1})), Some(Rights::ReadOnly));
    let none = Some(Rights::Collections(Arc::default()));
    assert_eq!(rights(&json!({})), none, "unlike Qdrant, which then allows everything");
    assert_eq!(rights(&json!({"access": []})), none);
    let list = json!({"access": [
        {"collection": "a", "access": "r"},
        {"collection": "b", "access": "rw", "payload": {"user.id": 7}},
        {"collection": "c", "access": "prw"},
    ]});
    let want = [
        to("a", CollectionMode::Read, None),
        to("b", CollectionMode::ReadWrite, Some(("user.id", json!(7)))),
        to("c", CollectionMode::ReadWritePoints, None),
    ];
    assert_eq!(rights(&list), Some(Rights::Collections(want.into())));
}

#[test]
fn a_tenant_may_have_limits_of_strict_mode() {
    let limits = |given: Value| {
        let entry = json!({"collection": "a", "access": "rw", "payload": {"t": 7}, "limits": given});
        match rights(&json!({"access": [entry]}))? {
            Rights::Collections(list) => list[0].tenant.clone(),
            other => panic!("{other:?}"),
        }
    };
    let own = Tenant::new(vec![("t".parse().unwrap(), json!(7))]).unwrap();
    for name in TENANT_LIMITS {
        let config: StrictModeConfig = serde_json::from_value(json!({name: 5})).unwrap();
        assert_ne!(config, StrictModeConfig::default(), "strict mode has no {name}");
        assert_eq!(limits(json!({name: 5})), Some(Arc::new(own.clone().with_limits(config))));
        for wrong in [json!(null), json!(-1), json!(1.5), json!("5")] {
            assert_eq!(limits(json!({name: wrong})), None, "{name}: {wrong}");
        }
    }
    for wrong in [json!(null), json!({}), json!(5), json!({"enabled": 1}), json!({"max_query_limit": 5})] {
        assert_eq!(limits(wrong.clone()), None, "{wrong}");
    }
    let of_all = json!({"collection": "a", "access": "rw", "limits": {"max_points_count": 5}});
    assert_eq!(rights(&json!({"access": [of_all]})), None, "that is the collection's to say");
}

#[test]
fn claims_that_are_not_understood_make_a_token_invalid() {
    let one = |entry: Value| json!({"access": [entry]});
    for claims in [
        json!({"access": "w"}),
        json!({"access": {"collection": "a", "access": "r"}}),
        one(json!({"collection": "a", "access": "m"})),
        one(json!({"collection": "a"})),
        one(json!({"access": "r"})),
        one(json!({"collection": "a", "access": "r", "filter": {}})),
        one(json!({"collection": "a", "access": "r", "payload": null})),
        one(json!({"collection": "a", "access": "r", "payload": {}})),
        one(json!({"collection": "a", "access": "r", "payload": {"a": null}})),
        one(json!({"collection": "a", "access": "r", "payload": {"a..b": 1}})),
        one(json!({"collection": "a", "access": "r", "payload": {"a": 1.5}})),
        one(json!({"collection": "a", "access": "r", "payload": {"a": ["x"]}})),
        json!({"access": [{"collection": "a", "access": "r"}, {"collection": "a", "access": "rw"}]}),
        json!({"access": "r", "exp": "never"}),
        json!({"access": "r", "exp": null}),
        json!({"access": "r", "nbf": null}),
        json!({"access": "r", "value_exists": null}),
        json!({"access": "r", "nbf": "9999999999"}),
        json!({"access": "r", "value_exists": {"collection": "a"}}),
        json!({"access": "r", "value_exists": {"collection": "a", "matches": [{"key": "k", "value": null}]}}),
        json!("r"),
    ] {
        assert_eq!(rights(&claims), None, "{claims}");
    }
    let requires = |claims: Value| tokens().rights(&token(&claims)).unwrap().1.is_some();
    let exists = json!({"collection": "a", "matches": [{"key": "k", "value": "v"}]});
    assert!(requires(json!({"access": "r", "value_exists": exists})));
    assert!(!requires(json!({"access": "r"})));
}

#[tokio::test]
async fn it_is_noted_whose_token_it_is() {
    for (claims, want) in [
        (json!({"access": "r", "sub": "ann", "subject": "bob"}), Some("ann")),
        (json!({"access": "r", "subject": "bob"}), Some("bob")),
        (json!({"access": "r", "sub": 7}), Some("7")),
        (json!({"access": "r"}), None),
    ] {
        let (_, trace) = with_trace(async { rights(&claims) }).await;
        assert_eq!(trace.caller, Some(Identity::Token { subject: want.map(Arc::from) }), "{claims}");
    }
    let (_, trace) = with_trace(async { tokens().rights("a.b.c") }).await;
    assert_eq!(trace.caller, None);
}

#[test]
fn a_token_is_valid_from_nbf_to_exp_with_half_a_minute_of_leeway() {
    for (claim, seconds, is_valid) in [
        ("exp", 60.0, true),
        ("exp", -25.0, true),
        ("exp", -35.0, false),
        ("nbf", -60.0, true),
        ("nbf", 25.0, true),
        ("nbf", 35.0, false),
    ] {
        for time in [json!(in_seconds(seconds)), json!(in_seconds(seconds) as u64)] {
            let claims = json!({"access": "r", claim: time});
            assert_eq!(rights(&claims).is_some(), is_valid, "{claim} in {seconds} s");
        }
    }
    // Also one whose signature is known.
    let (tokens, text) = (tokens(), token(&json!({"access": "r"})));
    assert!(tokens.rights(&text).is_ok());
    let ends = in_seconds(-35.0);
    let over = Token { subject: None, rights: Rights::ReadOnly, requires: None, begins: 0.0, ends };
    tokens.verified.lock().insert(text.clone(), (Instant::now(), Arc::new(over)));
    assert_eq!(tokens.rights(&text).err(), Some("the token has expired"));
}

#[test]
fn operators_are_told_why_a_token_is_not_valid() {
    let issuer = Issuer { keys: Arc::default(), name: Some("i".to_owned()), audience: None, access: Vec::new() };
    let (read, header) = (json!({"access": "r"}), json!({"alg": "HS256"}));
    for (text, want) in [
        ("wrong".to_owned(), "well-formed"),
        (format!("{}x", &token(&read)[1..]), "well-formed"),
        (signed_by(b"wrong", &header, &read), "signed"),
        (signed_by(SECRET, &json!({"alg": "HS256", "crit": []}), &read), "crit"),
        (token(&json!({"access": "w"})), "claim"),
        (token(&json!({"access": "r", "exp": in_seconds(-60.0)})), "expired"),
        (token(&json!({"access": "r", "nbf": in_seconds(60.0)})), "not valid yet"),
    ] {
        let why = tokens().rights(&text).err().unwrap();
        assert!(why.contains(want) && !why.contains(&text), "{text}: {why}");
    }
    assert!(issuer.token(&part(&json!({"iss": "j"}))).err().unwrap().contains("iss"));
    assert!(issuer.token(&part(&json!({"iss": "i", "access": "w"}))).err().unwrap().contains("claim"));
}

#[test]
fn only_signatures_by_a_key_for_the_algorithm_count() {
    let (header, claims) = (json!({"alg": "HS256"}), json!({"access": "m"}));
    let is_valid = |text: &str| tokens().rights(text).is_ok();
    assert!(is_valid(&signed_by(SECRET, &header, &claims)) && is_valid(&signed_by(b"other", &header, &claims)));
    assert!(!is_valid(&signed_by(b"wrong", &header, &claims)) && !is_valid(&signed_by(b"", &header, &claims)));
    for algorithm in ["none", "None", "", "hs256", "HS384", "RS256", "ES256"] {
        assert!(!is_valid(&signed_by(SECRET, &json!({"alg": algorithm}), &claims)), "{algorithm}");
        assert!(!is_valid(&format!("{}.{}.", part(&json!({"alg": algorithm})), part(&claims))), "{algorithm}");
    }
    assert!(!is_valid(&signed_by(SECRET, &json!({"alg": "HS256", "crit": ["exp"], "exp": 1}), &claims)));
    assert!(!is_valid(&signed_by(SECRET, &json!({"alg": "HS256", "crit": null}), &claims)));
    let good = token(&claims);
    let (signed, signature) = good.rsplit_once('.').unwrap();
    let (header, _) = signed.split_once('.').unwrap();
    for text in [
        String::new(),
        "a".to_owned(),
        "..".to_owned(),
        signed.to_owned(),
        format!("{signed}."),
        format!("{signed}.{signature}="),
        format!("{signed}.{signature}.{signature}"),
        format!("{header}.{}.{signature}", part(&json!({"access": "r"}))),
        format!("{good} "),
    ] {
        assert!(!is_valid(&text), "{text}");
    }
}

#[test]
fn tokens_of_an_issuer_need_its_name_and_the_audience() {
    let claims = |text: Value| serde_json::from_value::<Claims>(text).unwrap();
    let issuer = |name: Option<&str>, audience: Option<&str>| Issuer {
        keys: Arc::default(),
        name: name.map(str::to_owned),
        audience: audience.map(str::to_owned),
        access: Vec::new(),
    };
    for (name, audience, given, want) in [
        (None, None, json!({}), true),
        (Some("i"), None, json!({"iss": "i"}), true),
        (Some("i"), None, json!({"iss": "j"}), false),
        (Some("i"), None, json!({}), false),
        (None, Some("a"), json!({"aud": "a"}), true),
        (None, Some("a"), json!({"aud": ["b", "a"]}), true),
        (None, Some("a"), json!({"aud": ["b"]}), false),
        (None, Some("a"), json!({"aud": "b"}), false),
        (None, Some("a"), json!({"iss": "i"}), false),
        (Some("i"), Some("a"), json!({"iss": "i", "aud": "a"}), true),
        (Some("i"), Some("a"), json!({"iss": "i", "aud": "b"}), false),
    ] {
        assert_eq!(issuer(name, audience).accepts(&claims(given.clone())), want, "{name:?} {audience:?} {given}");
    }
}

#[test]
fn the_claims_of_an_issuers_tokens_may_give_rights() {
    let access: Vec<AccessRule> = serde_json::from_value(json!([
        {"value": "ann", "access": "r"},
        {"claim": "groups", "value": "writers", "access": [{"collection": "a", "access": "rw"}]},
        {"claim": "groups", "value": "managers", "access": "m"},
    ]))
    .unwrap();
    let issuer = || Issuer { keys: Arc::default(), name: Some("i".to_owned()), audience: None, access: access.clone() };
    let rights = |claims: Value| issuer().token(&part(&claims)).ok().map(|token| token.rights);
    let to = |list: Value| serde_json::from_value::<Access>(list).unwrap().rights();
    let (nothing, writers) = (to(json!([])), to(json!([{"collection": "a", "access": "rw"}])));
    for (claims, want) in [
        (json!({"iss": "i", "sub": "ann"}), Some(Rights::ReadOnly)),
        (json!({"iss": "i", "sub": "bob"}), nothing.clone()),
        (json!({"iss": "i", "sub": "Ann"}), nothing.clone()),
        (json!({"iss": "i", "sub": ["bob", "ann"]}), Some(Rights::ReadOnly)),
        (json!({"iss": "i", "subject": "ann"}), nothing.clone()),
        (json!({"iss": "i", "groups": "writers"}), writers.clone()),
        // The first rule counts, in the order of the settings.
        (json!({"iss": "i", "groups": ["managers", "writers"]}), writers),
        (json!({"iss": "i", "groups": [["managers"], {"managers": "managers"}, 1]}), nothing.clone()),
        (json!({"iss": "j", "sub": "ann"}), None),
        (json!({"sub": "ann"}), None),
        // What a token says itself is neither widened nor narrowed.
        (json!({"iss": "i", "groups": "managers", "access": "r"}), Some(Rights::ReadOnly)),
        (json!({"iss": "i", "groups": "managers", "access": []}), nothing.clone()),
        (json!({"iss": "i", "groups": "managers", "access": null}), nothing.clone()),
        (json!({"iss": "i", "groups": "managers", "access": "w"}), None),
        (json!({"iss": "i", "sub": "ann", "access": "m"}), Some(Rights::Full)),
    ] {
        assert_eq!(rights(claims.clone()), want, "{claims}");
    }
    // Whoever signs with a key of this server has to say it.
    let tokens = Tokens::new([SECRET].into_iter(), Some(issuer()));
    let own = tokens.rights(&token(&json!({"iss": "i", "sub": "ann"}))).map(|(rights, _)| rights);
    assert_eq!(own.ok(), nothing);
}
