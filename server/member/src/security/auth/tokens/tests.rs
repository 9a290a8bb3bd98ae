//! Tokens of both kinds, with the time passed in.

use std::path::Path;

use aws_lc_rs::encoding::AsDer;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use kelson_storage::auth::{AuthChange, ROOT, Secret};
use serde_json::json;

use super::*;

fn at(seconds: u64) -> Now {
    Now { wall: Duration::from_secs(1_000_000 + seconds), monotonic: Duration::from_secs(seconds) }
}

fn enabled() -> Auth {
    let (user, role) = (ROOT.to_owned(), ROOT.to_owned());
    let changes = [
        AuthChange::UserAdd { user: user.clone(), hash: Some(Secret::new(b"first")) },
        AuthChange::UserGrantRole { user, role },
        AuthChange::Enable { token_key: new_token_key().ok() },
    ];
    changes.into_iter().fold(Auth::default(), |auth, change| auth.with(change).unwrap())
}

fn simple() -> Tokens {
    Tokens::new(&AuthSettings::default()).unwrap()
}

fn jwt(
    directory: &Path,
    method: &str,
    public: Option<&str>,
    private: Option<&str>,
) -> Result<Tokens, String> {
    let file = |name: &str, content: Option<&str>| {
        std::fs::write(directory.join(name), content?).unwrap();
        Some(directory.join(name))
    };
    let token = TokenKind::Jwt {
        sign_method: method.into(),
        public_key: file("public", public),
        private_key: file("private", private),
    };
    Tokens::new(&AuthSettings { token, ..AuthSettings::default() })
}

fn accepts(tokens: &Tokens, auth: &Auth, token: &str, seconds: u64) -> bool {
    tokens.verify(auth, token.as_bytes(), at(seconds)).is_some()
}

#[test]
fn a_simple_token_lives_for_the_ttl_after_its_issue_or_its_last_use_on_a_member() {
    let (auth, used) = (enabled(), simple());
    let token = simple().issue(&auth, ROOT, at(0)).unwrap();
    assert!(accepts(&used, &auth, &token, 299));
    assert!(!accepts(&simple(), &auth, &token, 300));
    assert!(accepts(&used, &auth, &token, 598));
    assert!(!accepts(&used, &auth, &token, 898));
}

#[test]
fn a_remembered_simple_token_ends_with_the_password_or_the_switch() {
    let (auth, tokens) = (enabled(), simple());
    let token = tokens.issue(&auth, ROOT, at(0)).unwrap();
    assert!(accepts(&tokens, &auth.with(AuthChange::RoleAdd { role: "r".into() }).unwrap(), &token, 0));
    let (user, hash, token_key) = (ROOT.into(), Secret::default(), new_token_key().ok());
    let changed = auth.with(AuthChange::UserChangePassword { user, hash });
    let enabled_again = auth.with(AuthChange::Disable).unwrap().with(AuthChange::Enable { token_key });
    for later in [changed, enabled_again] {
        assert!(!accepts(&tokens, &later.unwrap(), &token, 0));
    }
    assert!(!accepts(&simple(), &enabled(), &token, 0), "another cluster has another key");
}

fn with_password(auth: &Auth, hash: &[u8]) -> Auth {
    let (user, hash) = (ROOT.into(), Secret::new(hash));
    auth.with(AuthChange::UserChangePassword { user, hash }).unwrap()
}

#[test]
fn a_token_of_a_copy_is_refused_once_the_passwords_differ() {
    let (auth, directory) = (enabled(), tempfile::tempdir().unwrap());
    // Their keys and their revisions are the same.
    let (original, copy) = (with_password(&auth, b"original"), with_password(&auth, b"copy"));
    for tokens in [simple(), jwt(directory.path(), "HS256", None, Some("secret")).unwrap()] {
        let token = tokens.issue(&copy, ROOT, at(0)).unwrap();
        assert!(!accepts(&tokens, &original, &token, 0));
        assert!(accepts(&tokens, &copy, &token, 0));
        assert!(!accepts(&tokens, &original, &token, 0), "it is remembered");
    }
}

/// Signs a token for `name` with the replicated key alone.
fn unbound(auth: &Auth, name: &str) -> String {
    use aws_lc_rs::hmac;
    let numbers = [auth.user(name).unwrap().valid_from, at(300).wall.as_secs() * 1000].map(u64::to_be_bytes);
    let content = [&numbers.concat(), name.as_bytes()].concat();
    let key = hmac::Key::new(hmac::HMAC_SHA256, auth.token_key().unwrap().expose());
    URL_SAFE_NO_PAD.encode([&content, hmac::sign(&key, &content).as_ref()].concat())
}

#[test]
fn an_established_token_outlasts_the_key_but_not_its_user_or_its_lifetime() {
    let (tokens, auth) = (simple(), enabled());
    let token = tokens.issue(&auth, ROOT, at(0)).unwrap();
    let accepts_on = |established: &Established, auth: &Auth, seconds| {
        let identity = tokens.verify_again(auth, token.as_bytes(), at(seconds), established);
        identity.is_some()
    };
    let (stream, change) = (Established::default(), |auth: &Auth, change| auth.with(change).unwrap());
    assert!(accepts_on(&stream, &auth, 0));
    let keyless = change(&auth, AuthChange::DiscardTokenKey);
    let token_key = new_token_key().unwrap();
    let rekeyed = change(&keyless, AuthChange::SetTokenKey { token_key });
    for (auth, seconds) in [(&keyless, 200), (&rekeyed, 400)] {
        assert!(accepts_on(&stream, auth, seconds));
        assert!(!accepts_on(&Established::default(), auth, 1) && !accepts(&tokens, auth, &token, 1));
    }
    let (user, hash) = (ROOT.to_owned(), Secret::new(b"second"));
    let token_key = new_token_key().ok();
    for void in [
        change(&rekeyed, AuthChange::UserChangePassword { user, hash }),
        change(&change(&rekeyed, AuthChange::Disable), AuthChange::Enable { token_key }),
    ] {
        assert!(!accepts_on(&stream, &void, 400));
    }
    assert!(!accepts_on(&stream, &rekeyed, 701));
}

#[test]
fn a_token_that_is_not_bound_to_the_password_hash_is_refused() {
    let auth = enabled();
    let token = unbound(&auth, ROOT);
    assert!(!accepts(&simple(), &auth, &token, 0));
}

#[test]
fn a_user_who_cannot_log_in_has_no_simple_token() {
    for hash in [None, Some(Secret::default())] {
        let user = "certified".to_owned();
        let auth = enabled().with(AuthChange::UserAdd { user, hash }).unwrap();
        let token = unbound(&auth, "certified");
        assert!(simple().issue(&auth, "certified", at(0)).is_err());
        assert!(simple().verify(&auth, token.as_bytes(), at(0)).is_none());
    }
}

#[test]
fn a_remembered_simple_token_ends_with_its_key() {
    let auth = enabled();
    let keyless = auth.with(AuthChange::DiscardTokenKey).unwrap();
    let token_key = new_token_key().unwrap();
    let rekeyed = keyless.with(AuthChange::SetTokenKey { token_key }).unwrap();
    for later in [keyless, rekeyed] {
        let tokens = simple();
        let token = tokens.issue(&auth, ROOT, at(0)).unwrap();
        assert!(accepts(&tokens, &auth, &token, 0));
        assert!(!accepts(&tokens, &later, &token, 0));
    }
}

#[test]
fn no_changed_or_truncated_token_is_accepted() {
    let (auth, directory) = (enabled(), tempfile::tempdir().unwrap());
    for tokens in [simple(), jwt(directory.path(), "HS256", None, Some("secret")).unwrap()] {
        let token = tokens.issue(&auth, ROOT, at(0)).unwrap().into_bytes();
        for place in 0..token.len() {
            let mut changed = token.clone();
            changed[place] = if token[place] == b'A' { b'Q' } else { b'A' };
            for bad in [&changed[..], &token[..place]] {
                assert!(tokens.verify(&auth, bad, at(0)).is_none(), "byte {place}");
            }
        }
        assert!(tokens.remembered.lock().tokens.is_empty());
        assert!(tokens.verify(&auth, &token, at(0)).is_some());
    }
}

#[test]
fn remembered_tokens_are_bounded_and_expired_ones_make_room() {
    let (mut remembered, verified) = (
        Remembered::default(),
        Verified { actor: Actor::named("u"), expires: at(1).wall, hash: None, key: None },
    );
    for number in 0..200_u8 {
        remembered.insert(&vec![number; 64 * 1024], verified.clone(), at(0).wall);
    }
    assert_eq!(remembered.tokens.len(), 127);
    remembered.insert(b"new", verified, at(10).wall);
    assert_eq!(remembered.tokens.len(), 1);
}

#[test]
fn jwt_without_claims_or_of_another_algorithm_is_invalid() {
    let (auth, directory) = (enabled(), tempfile::tempdir().unwrap());
    let tokens = jwt(directory.path(), "HS256", None, Some("secret")).unwrap();
    let key = EncodingKey::from_secret(b"secret").unwrap();
    let sign = |algorithm, claims| jsonwebtoken::encode(&Header::new(algorithm), claims, &key).unwrap();
    let sound = json!({ "username": "root", "revision": 3.0 });
    assert!(accepts(&tokens, &auth, &sign(Algorithm::HS256, &sound), 0));
    assert!(!accepts(&tokens, &auth, &sign(Algorithm::HS384, &sound), 0));
    let unsigned = [r#"{"alg":"none"}"#, &sound.to_string(), ""].map(|part| URL_SAFE_NO_PAD.encode(part));
    assert!(!accepts(&tokens, &auth, &unsigned.join("."), 0));
    let claims = [
        json!({}),
        json!([]),
        json!({ "username": "root" }),
        json!({ "revision": 3 }),
        json!({ "username": 1, "revision": 3 }),
        json!({ "username": "root", "revision": "3" }),
        json!({ "username": "root", "revision": 3, "exp": "never" }),
        json!({ "username": "root", "revision": 3, "exp": -1 }),
        json!({ "username": "root", "revision": 3, "exp": at(0).wall.as_secs() }),
        json!({ "username": "root", "revision": 3, "nbf": at(1).wall.as_secs() }),
    ];
    for claims in &claims {
        assert!(!accepts(&tokens, &auth, &sign(Algorithm::HS256, claims), 0), "{claims}");
    }
}

#[test]
fn a_jwt_is_not_extended_by_use_and_is_outdated_by_any_change() {
    let (auth, directory) = (enabled(), tempfile::tempdir().unwrap());
    let tokens = jwt(directory.path(), "HS512", None, Some("secret")).unwrap();
    let token = tokens.issue(&auth, ROOT, at(0)).unwrap();
    let later = auth.with(AuthChange::RoleAdd { role: "r".into() }).unwrap();
    let is_outdated = |auth| tokens.verify(auth, token.as_bytes(), at(299)).unwrap().is_outdated;
    assert_eq!((is_outdated(&auth), is_outdated(&later)), (false, true));
    assert!(!accepts(&tokens, &auth, &token, 300));
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

#[test]
fn jwt_keys_of_every_family_sign_and_their_public_halves_verify() {
    let (auth, directory) = (enabled(), tempfile::tempdir().unwrap());
    let rsa = aws_lc_rs::rsa::KeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).unwrap();
    let rsa = rcgen::KeyPair::from_pem(&pem("PRIVATE KEY", rsa.as_der().unwrap().as_ref())).unwrap();
    let generate = |algorithm| rcgen::KeyPair::generate_for(algorithm).unwrap();
    let [p256, p384, ed25519] =
        [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519].map(generate);
    for (method, key) in
        [("RS256", &rsa), ("PS512", &rsa), ("ES256", &p256), ("ES384", &p384), ("EdDSA", &ed25519)]
    {
        let load =
            |public: Option<&str>, private: Option<&str>| jwt(directory.path(), method, public, private);
        let token = load(None, Some(&key.serialize_pem())).unwrap().issue(&auth, ROOT, at(0)).unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(key).unwrap().pem();
        for public in [key.public_key_pem(), certificate] {
            let verifier = load(Some(&public), None).unwrap();
            assert!(accepts(&verifier, &auth, &token, 0), "{method}");
            assert!(verifier.issue(&auth, ROOT, at(0)).unwrap_err().text().contains("verify-only"));
        }
    }
    let other = generate(&rcgen::PKCS_ECDSA_P256_SHA256).public_key_pem();
    for (method, public, private, why) in [
        ("ES256", Some(&*other), Some(&*p256.serialize_pem()), "don't match"),
        ("RS256", Some(&*other), None, "does not hold a PEM key"),
        ("ES384", None, Some(&*p256.serialize_pem()), "does not hold a PEM key"),
        ("RS256", None, None, "missing key data"),
        ("HS256", None, Some(""), "does not hold a secret"),
        ("none", None, Some("x"), "is not one of"),
    ] {
        let error = jwt(directory.path(), method, public, private).err().expect(why);
        assert!(error.contains(why), "{error}");
    }
}
