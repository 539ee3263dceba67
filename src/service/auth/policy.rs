//! Which credentials a node accepts: from the policy file, from a list of tokens, or none.
//!
//! The file is YAML. An unknown key, a wrong entry and an empty or unknown scope are errors, and after an
//! error nobody gets in. An error never repeats a value that may be a secret.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use bcrypt::HashParts;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::credentials::Credentials;
use super::identity::{Identity, PartialScope, Scope, Scopes};
use super::mistakes::{TokenMistake, may_be_secret};
use super::names::{Certificates, Patterns};
use super::secret::{Mac, MacKey};
use crate::telemetry::logs::one_line;

/// The identity behind a token that was given without one.
const DEFAULT_ID: &str = "default";
/// The user of a password without a name, as in Redis.
const DEFAULT_USER: &str = "default";
/// bcrypt takes no longer password. Every identity token is longer.
const PASSWORD_BYTES_MAX: usize = 72;
/// The cheapest there is.
const BCRYPT_COST_MIN: u32 = 4;
/// The most expensive bcrypt hash that is taken: it costs about a second to check.
const BCRYPT_COST_MAX: u32 = 14;
const NAME_CHARS_MAX: usize = 256;

/// A user that shows a password.
#[derive(Debug)]
pub struct User {
    pub hash: Arc<str>,
    pub identity: Arc<Identity>,
    /// What checking the hash costs, as bcrypt counts it.
    cost: u32,
}

#[derive(Debug)]
pub struct Policy {
    mac_key: MacKey,
    tokens: HashMap<Mac, Arc<Identity>>,
    users: HashMap<String, User>,
    /// Checked for users that do not exist, so that they take as long: the most expensive hash.
    decoy: Option<Arc<str>>,
    pub(super) certificates: Certificates,
    /// Scopes for the callers that identity tokens name.
    pub(super) oidc_subjects: Patterns,
    /// The identity of callers without valid credentials, if they are allowed.
    pub(super) anonymous: Option<Arc<Identity>>,
    basic_needs_tls: bool,
    /// Whether bearer tokens may be identity tokens of an issuer.
    pub(super) identity_tokens: bool,
    /// Likely mistakes in the file, one line each.
    pub warnings: Vec<String>,
}

/// Why a policy is refused, in one line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", one_line(.0))]
pub struct PolicyError(String);

/// An error in one field of an entry.
fn refuse<T>(place: &str, field: &str, why: &str) -> Result<T, PolicyError> {
    Err(PolicyError(format!("{place}.{field}: {why}")))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    tokens: Vec<TokenEntry>,
    users: Vec<UserEntry>,
    cert_identities: Vec<CertificateEntry>,
    oidc_identities: Vec<OidcEntry>,
    #[serde(deserialize_with = "boolean")]
    allow_anonymous: bool,
    #[serde(deserialize_with = "boolean")]
    allow_basic_without_tls: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenEntry {
    id: String,
    token: String,
    #[serde(deserialize_with = "scope_names")]
    scopes: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserEntry {
    id: String,
    username: String,
    password_bcrypt: String,
    #[serde(deserialize_with = "scope_names")]
    scopes: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OidcEntry {
    subject: String,
    #[serde(deserialize_with = "scope_names")]
    scopes: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CertificateEntry {
    subject_cn: Option<String>,
    san_uri: Option<String>,
    san_dns: Option<String>,
    #[serde(deserialize_with = "scope_names")]
    scopes: Vec<String>,
}

/// Reads a list of scopes, or one text with commas or spaces between them.
fn scope_names<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    struct Names;

    impl<'de> Visitor<'de> for Names {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("scopes")
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<String>, E> {
            let names = text.split([',', ' ']).filter(|name| !name.is_empty());
            Ok(names.map(str::to_owned).collect())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, names: A) -> Result<Vec<String>, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(names))
        }
    }

    deserializer.deserialize_any(Names)
}

/// Also reads the booleans of YAML 1.1, which Helm and Ansible users write, and quoted ones.
fn boolean<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    struct Word;

    impl Visitor<'_> for Word {
        type Value = bool;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("true or false")
        }

        // An error from a visitor gets the key and the line.
        fn visit_str<E: de::Error>(self, text: &str) -> Result<bool, E> {
            match &*text.to_ascii_lowercase() {
                "true" | "yes" | "on" => Ok(true),
                "false" | "no" | "off" => Ok(false),
                _ => Err(E::custom("expected true or false")),
            }
        }
    }

    deserializer.deserialize_str(Word)
}

impl Policy {
    /// Knows nobody. Only an issuer's identity tokens can let callers in
    /// ([`Policy::with_identity_tokens`]).
    pub fn closed(mac_key: &MacKey) -> Self {
        Self {
            mac_key: mac_key.clone(),
            tokens: HashMap::new(),
            users: HashMap::new(),
            decoy: None,
            certificates: Certificates::default(),
            oidc_subjects: Patterns::default(),
            anonymous: None,
            basic_needs_tls: true,
            identity_tokens: false,
            warnings: Vec::new(),
        }
    }

    /// No credentials are required: every caller may do everything.
    pub fn open(mac_key: &MacKey) -> Self {
        Self::closed(mac_key).with_anonymous()
    }

    /// Each of these tokens is `default`, which may do everything.
    pub fn of_tokens<T: AsRef<str>>(tokens: &[T], mac_key: &MacKey) -> Self {
        let identity = Arc::new(Identity::new(Arc::from(DEFAULT_ID), Scopes::ALL));
        let macs = tokens
            .iter()
            .map(|token| mac_key.mac(token.as_ref().as_bytes()));
        Self {
            tokens: macs.map(|mac| (mac, Arc::clone(&identity))).collect(),
            ..Self::closed(mac_key)
        }
    }

    /// Reads a policy file.
    ///
    /// # Errors
    ///
    /// The first thing that is wrong.
    pub fn parse(text: &str, mac_key: &MacKey) -> Result<Self, PolicyError> {
        let file: File = serde_norway::from_str(text).map_err(|error| {
            let PolicyError(what) = yaml_error(&error);
            PolicyError(format!("{what}; {YAML_SPACES}"))
        })?;
        let mut policy = Self::closed(mac_key);
        for (index, entry) in file.tokens.iter().enumerate() {
            let place = format!("tokens[{index}]");
            let visible = entry.token.bytes().all(|byte| byte.is_ascii_graphic());
            if entry.token.is_empty() || !visible {
                let expected = "expected visible characters without spaces";
                return refuse(&place, "token", expected);
            }
            let identity = identity(&place, "id", &entry.id, &entry.scopes)?;
            match TokenMistake::of(&entry.token) {
                // The other entries stay in use.
                Some(mistake @ TokenMistake::Placeholder) => {
                    let warning = format!("{place} is ignored: {mistake}");
                    policy.warnings.push(warning);
                    continue;
                }
                Some(mistake) => policy.warnings.push(format!("{place}: {mistake}")),
                None => {}
            }
            let mac = mac_key.mac(entry.token.as_bytes());
            unique(policy.tokens.insert(mac, identity), &place, "token")?;
        }
        for (index, entry) in file.users.iter().enumerate() {
            let place = format!("users[{index}]");
            let user = user(&place, entry)?;
            let former = policy.users.insert(entry.username.clone(), user);
            unique(former, &place, "username")?;
        }
        let costliest = policy.users.values().max_by_key(|user| user.cost);
        policy.decoy = costliest.map(|user| Arc::clone(&user.hash));
        for (index, entry) in file.cert_identities.iter().enumerate() {
            let place = format!("cert_identities[{index}]");
            add_certificate(&mut policy.certificates, &place, entry)?;
        }
        for (index, entry) in file.oidc_identities.iter().enumerate() {
            let place = format!("oidc_identities[{index}]");
            check_pattern(&place, "subject", &entry.subject)?;
            let identity = identity(&place, "subject", &entry.subject, &entry.scopes)?;
            let former = policy
                .oidc_subjects
                .0
                .insert(entry.subject.clone(), identity);
            unique(former, &place, "subject")?;
        }
        policy.anonymous = file
            .allow_anonymous
            .then(|| Arc::new(Identity::anonymous()));
        policy.basic_needs_tls = !file.allow_basic_without_tls;
        if policy.knows_nobody() && !file.allow_anonymous {
            let expected =
                "expected tokens, users, cert_identities, oidc_identities or allow_anonymous: true";
            let why = policy.warnings.first().map_or(expected, String::as_str);
            return Err(PolicyError(format!("it lets nobody in: {why}")));
        }
        Ok(policy)
    }

    /// The same, but callers without valid credentials may do everything.
    pub fn with_anonymous(mut self) -> Self {
        self.anonymous = Some(Arc::new(Identity::anonymous()));
        self
    }

    /// The same, also trusting an issuer of identity tokens.
    pub fn with_identity_tokens(mut self) -> Self {
        self.identity_tokens = true;
        self
    }

    /// Whether callers need no credentials.
    pub fn admits_anonymous(&self) -> bool {
        self.anonymous.is_some()
    }

    /// Whether every caller is anonymous: no credentials are required, and none are known.
    pub fn is_open(&self) -> bool {
        self.admits_anonymous() && self.knows_nobody() && !self.identity_tokens
    }

    fn knows_nobody(&self) -> bool {
        self.tokens.is_empty()
            && self.users.is_empty()
            && self.certificates.is_empty()
            && !self.has_oidc_identities()
    }

    /// Whether there are scopes for the subjects of identity tokens.
    pub fn has_oidc_identities(&self) -> bool {
        !self.oidc_subjects.0.is_empty()
    }

    /// The MAC of a secret under the key of this policy.
    pub fn mac(&self, secret: &[u8]) -> Mac {
        self.mac_key.mac(secret)
    }

    /// The identity behind a bearer token.
    pub fn token(&self, token: &[u8]) -> Option<&Arc<Identity>> {
        // The keyed hash costs more than knowing that there is nothing to find.
        if self.tokens.is_empty() {
            return None;
        }
        self.tokens.get(&self.mac(token))
    }

    /// Reads an `Authorization` field. Redis and memcached clients send a token and the password of the
    /// user `default` alike, so what is no token may be that password.
    pub fn credentials<'h>(&self, field: &'h [u8]) -> Option<Credentials<'h>> {
        let may_be_password = |secret: &[u8]| {
            self.users.contains_key(DEFAULT_USER)
                && secret.len() <= PASSWORD_BYTES_MAX
                && self.token(secret).is_none()
        };
        Some(match Credentials::read(field)? {
            Credentials::Bearer(secret) if may_be_password(secret) => Credentials::Basic {
                username: DEFAULT_USER.to_owned(),
                password: secret.to_vec(),
            },
            credentials => credentials,
        })
    }

    /// Whether there are users with passwords.
    pub fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// A user by name; else a hash to verify, so that an unknown name takes as long.
    pub fn user(&self, username: &str) -> Result<&User, Option<&Arc<str>>> {
        self.users.get(username).ok_or(self.decoy.as_ref())
    }

    /// Whether a password is not to be taken from a connection in the clear.
    pub fn basic_needs_tls(&self) -> bool {
        self.basic_needs_tls
    }

    /// Whether there are identities for client certificates.
    pub fn has_certificates(&self) -> bool {
        !self.certificates.is_empty()
    }
}

/// Refuses an entry that took the place of a former one.
fn unique<T>(former: Option<T>, place: &str, field: &str) -> Result<(), PolicyError> {
    match former {
        Some(_) => refuse(place, field, "another entry has the same"),
        None => Ok(()),
    }
}

fn add_certificate(
    certificates: &mut Certificates,
    place: &str,
    entry: &CertificateEntry,
) -> Result<(), PolicyError> {
    let (field, name, known) = match (&entry.subject_cn, &entry.san_uri, &entry.san_dns) {
        (Some(name), None, None) => ("subject_cn", name.clone(), &mut certificates.common_names),
        (None, Some(uri), None) => {
            check_pattern(place, "san_uri", uri)?;
            ("san_uri", uri.clone(), &mut certificates.uris.0)
        }
        (None, None, Some(name)) if name.contains('*') => {
            return refuse(place, "san_dns", "expected a full name, without *");
        }
        (None, None, Some(name)) => (
            "san_dns",
            name.to_ascii_lowercase(),
            &mut certificates.dns_names,
        ),
        _ => {
            let expected = "expected exactly one of subject_cn, san_uri and san_dns";
            return Err(PolicyError(format!("{place}: {expected}")));
        }
    };
    let identity = identity(place, field, &name, &entry.scopes)?;
    unique(known.insert(name, identity), place, field)
}

fn check_pattern(place: &str, field: &str, pattern: &str) -> Result<(), PolicyError> {
    match pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
        true => refuse(place, field, "* is allowed only at the end"),
        false => Ok(()),
    }
}

fn user(place: &str, entry: &UserEntry) -> Result<User, PolicyError> {
    let plain = |char: char| char != ':' && !char.is_control();
    if entry.username.is_empty() || !entry.username.chars().all(plain) {
        let expected = "expected a name without colons and control characters";
        return refuse(place, "username", expected);
    }
    let Ok(hash) = entry.password_bcrypt.parse::<HashParts>() else {
        return refuse(place, "password_bcrypt", "expected a bcrypt hash ($2b$…)");
    };
    let cost = hash.get_cost();
    if !(BCRYPT_COST_MIN..=BCRYPT_COST_MAX).contains(&cost) {
        let why = format!("the cost is {cost}, expected {BCRYPT_COST_MIN} to {BCRYPT_COST_MAX}");
        return refuse(place, "password_bcrypt", &why);
    }
    Ok(User {
        cost,
        hash: Arc::from(&*entry.password_bcrypt),
        identity: identity(place, "id", &entry.id, &entry.scopes)?,
    })
}

fn identity(
    place: &str,
    field: &str,
    id: &str,
    scopes: &[String],
) -> Result<Arc<Identity>, PolicyError> {
    let fits = (1..=NAME_CHARS_MAX).contains(&id.chars().count());
    if !fits || id.chars().any(char::is_control) {
        let expected = format!("expected 1 to {NAME_CHARS_MAX} characters, none for control");
        return refuse(place, field, &expected);
    }
    let (mut whole, mut partial) = (Vec::new(), Vec::new());
    for name in scopes {
        if let Some(scope) = Scope::named(&name.to_ascii_lowercase()) {
            whole.push(scope);
        } else if name == Scope::Profile.name() {
            whole.push(Scope::Profile);
        } else if let Some(scope) = PartialScope::named(name) {
            partial.push(scope);
        } else {
            let expected = "expected read, write or admin, or read or write for a namespace, as write:shop or write:shop/cart:, or admin:profile";
            let shown = if may_be_secret(name) { "…" } else { name };
            let why = format!("unknown scope {shown:?}, {expected}");
            return refuse(place, "scopes", &why);
        }
    }
    if scopes.is_empty() {
        let expected = "expected at least one of read, write and admin";
        return refuse(place, "scopes", expected);
    }
    Ok(Arc::new(Identity {
        id: Arc::from(id),
        scopes: Scopes::from_iter(whole),
        partial: Arc::from(partial),
    }))
}

/// These look like spaces, and the parser's message does not name them.
const YAML_SPACES: &str = "YAML takes no tab or non-breaking space in place of a space";

/// Says what is wrong with the YAML, and where. A message that repeats a value, or an odd key, may repeat a
/// secret: then only the place is named.
fn yaml_error(error: &serde_norway::Error) -> PolicyError {
    let message = error.to_string();
    let (key, expected) = message
        .split_once("unknown field `")
        .and_then(|(_, rest)| rest.rsplit_once("`, expected "))
        .unwrap_or_default();
    let shows_value = message.contains("invalid type") || message.contains("invalid value");
    // Any other key may be a token, as in `my-token: [read]`.
    let is_close = |known: &str| strsim::osa_distance(known, &key.to_ascii_lowercase()) <= 2;
    let is_typo = expected.split('`').skip(1).step_by(2).any(is_close);
    if !shows_value && (key.is_empty() || is_typo) {
        return PolicyError(message);
    }
    let what = match key {
        "" => "a value of the wrong type".to_owned(),
        _ => {
            let known = &expected[..expected.rfind('`').map_or(0, |end| end + 1)];
            format!("an unknown key (expected {known})")
        }
    };
    let place = error.location().map_or_else(String::new, |at| {
        format!(" at line {} column {}", at.line(), at.column())
    });
    PolicyError(format!("{what}{place}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// bcrypt of `pw`, at the lowest cost.
    const HASH: &str = "$2b$04$hUcCMElUiUYuOyO1dVJ7iuWzHGpXQJ4GvPnF6v0gYO4V4nT8hZ1q2";

    fn parse(text: &str) -> Result<Policy, PolicyError> {
        Policy::parse(text, &MacKey::new().unwrap())
    }

    fn refused(text: &str) -> String {
        parse(text).expect_err(text).to_string()
    }

    #[test]
    fn a_file_with_everything_is_read() {
        let policy = parse(&format!(
            "tokens: [{{id: svc, token: s3cret, scopes: [read, write]}}]\n\
             users: [{{id: ops, username: olga, password_bcrypt: '{HASH}', scopes: [admin]}}]\n\
             cert_identities: [{{subject_cn: batch, scopes: [read]}}]\n\
             allow_anonymous: false\nallow_basic_without_tls: true\n"
        ))
        .unwrap();
        let svc = policy.token(b"s3cret").unwrap();
        assert_eq!(&*svc.id, "svc");
        assert!(svc.scopes.contains(Scope::Write) && !svc.scopes.contains(Scope::Admin));
        assert!(policy.token(b"s3cre").is_none());
        assert_eq!(&*policy.user("olga").unwrap().identity.id, "ops");
        assert_eq!(
            policy.user("nobody").unwrap_err().map(|hash| &**hash),
            Some(HASH)
        );
        assert_eq!(&*policy.certificates.common_names["batch"].id, "batch");
        assert!(policy.anonymous.is_none() && !policy.basic_needs_tls());
        assert!(!policy.is_open());
    }

    #[test]
    fn tokens_without_a_file_are_the_default_identity() {
        let mac_key = MacKey::new().unwrap();
        let policy = Policy::of_tokens(&["one", "two"], &mac_key);
        for token in ["one", "two"] {
            let identity = policy.token(token.as_bytes()).unwrap();
            assert_eq!((&*identity.id, identity.scopes), ("default", Scopes::ALL));
        }
        assert!(policy.token(b"three").is_none() && !policy.is_open());
    }

    #[test]
    fn only_a_policy_that_knows_nobody_and_lets_all_in_is_open() {
        let mac_key = MacKey::new().unwrap();
        assert!(Policy::open(&mac_key).is_open());
        assert!(parse("allow_anonymous: true").unwrap().is_open());
        assert!(!Policy::closed(&mac_key).is_open());
        assert!(!Policy::open(&mac_key).with_identity_tokens().is_open());
    }

    #[test]
    fn what_cannot_be_right_is_refused_and_named() {
        for (text, named) in [
            ("", "lets nobody in"),
            ("allow_anonymous: false", "lets nobody in"),
            ("[]", "wrong type"),
            (r#""to\nkens": []"#, r"unknown field `to\nkens`"),
            (
                "tokens: [{id: a, token: t, scopes: [read]}]\ntoken: x",
                "unknown field",
            ),
            ("tokens: [{id: a, token: t}]", "missing field `scopes`"),
            (
                "tokens: [{id: a, token: t, scopes: []}]",
                "tokens[0].scopes",
            ),
            (
                "tokens: [{id: a, token: t, scopes: [root]}]",
                "unknown scope \"root\"",
            ),
            (
                "tokens: [{id: '', token: t, scopes: [read]}]",
                "tokens[0].id",
            ),
            (
                "tokens: [{id: a, token: '', scopes: [read]}]",
                "tokens[0].token",
            ),
            (
                "tokens: [{id: a, token: 'a b', scopes: [read]}]",
                "tokens[0].token",
            ),
            (
                "tokens: [{id: a, token: t, scopes: [read]}, {id: b, token: t, scopes: [read]}]",
                "tokens[1].token",
            ),
            (
                "users: [{id: a, username: u, password_bcrypt: plain, scopes: [read]}]",
                "users[0].password_bcrypt",
            ),
            (
                "users: [{id: a, username: 'u:v', password_bcrypt: plain, scopes: [read]}]",
                "users[0].username",
            ),
            (
                "cert_identities: [{subject_cn: '', scopes: [read]}]",
                "cert_identities[0].subject_cn",
            ),
            ("cert_identities: [{scopes: [read]}]", "exactly one of"),
            (
                "cert_identities: [{subject_cn: a, san_dns: a, scopes: [read]}]",
                "exactly one of",
            ),
            (
                "cert_identities: [{san_dns: '*.a', scopes: [read]}]",
                "without *",
            ),
            (
                "oidc_identities: [{subject: 'a:*:b', scopes: [read]}]",
                "only at the end",
            ),
            (
                "allow_anonymous: maybe",
                "allow_anonymous: expected true or false at line 1",
            ),
            ("tokens:\n\t- id: a", "no tab"),
            ("tokens:\n- id:\u{a0}a", "non-breaking space"),
            (
                "tokens:\n- id: a\n  token: ${CACHE_TOKEN}\n  scopes: read",
                "tokens[0] is ignored: the token is a placeholder",
            ),
        ] {
            let error = refused(text);
            assert!(error.contains(named), "{text}: {error}");
            assert!(!error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn scopes_and_booleans_are_read_as_people_write_them() {
        for scopes in ["read", "Read", "read write", "read, write:shop", "[READ]"] {
            let text = format!("tokens:\n- id: a\n  token: t\n  scopes: {scopes}\n");
            let policy = parse(&text).unwrap();
            let granted = policy.token(b"t").unwrap().scopes;
            assert!(granted.contains(Scope::Read), "{scopes}");
            assert_eq!(granted.contains(Scope::Write), scopes == "read write");
        }
        for yes in ["yes", "On", "'true'"] {
            assert!(parse(&format!("allow_anonymous: {yes}")).unwrap().is_open());
        }
        assert!(refused("allow_anonymous: off").contains("lets nobody in"));
    }

    #[test]
    fn a_placeholder_lets_nobody_in_and_the_other_tokens_stay() {
        let policy = parse(
            "tokens: [{id: a, token: '${CACHE_TOKEN}', scopes: read}, {id: b, token: t, scopes: read}]",
        )
        .unwrap();
        assert!(policy.token(b"${CACHE_TOKEN}").is_none() && policy.token(b"t").is_some());
        assert!(policy.warnings[0].starts_with("tokens[0] is ignored"));
    }

    #[test]
    fn a_hash_that_takes_too_long_is_refused() {
        let dear = HASH.replace("$04$", "$15$");
        let text =
            format!("users: [{{id: a, username: u, password_bcrypt: '{dear}', scopes: [read]}}]");
        assert!(refused(&text).contains("the cost is 15"));
    }

    #[test]
    fn an_error_does_not_repeat_a_secret() {
        for text in [
            "tokens: hunter2",
            "hunter2: [read]",
            "tokens: [{id: a, token: t, scopes: [hunter2hunter2hunter2]}]",
            "tokens: [{id: a, token:hunter2, scopes: [read]}]",
            "tokens: [{id: a, token:hunter2 hunter2: x}]",
            "tokens: [hunter2]",
            "tokens: [{id: a, token: [hunter2], scopes: [read]}]",
            "tokens: [{id: a, token: 'hunter2 hunter2', scopes: [read]}]",
            "users: [{id: a, username: u, password_bcrypt: hunter2, scopes: [read]}]",
        ] {
            assert!(!refused(text).contains("hunter2"), "{}", refused(text));
        }
        assert!(!refused("tokens: [{swordfish: [read]}]").contains("swordfish"));
    }
}
