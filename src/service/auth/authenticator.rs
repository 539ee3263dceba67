//! Finds the identity behind a request and decides whether the request is allowed. Each core
//! has one.
//!
//! ```text
//!                 known credentials            scope held
//! request ──────────────────────────► identity ──────────► Granted
//!    │ │ no valid credentials               └── not held ─► Refused(Forbidden)
//!    │ └───────────────────────────────────────────────────► Refused(Unauthorized)
//!    └── a password or an identity token not seen before ──► Unverified
//!            the shell carries the Check out, notes its Outcome, and asks again
//! ```
//!
//! Each connection's [`Caller`] caches its last credentials and their identity, so a request
//! usually costs one comparison. Each core also caches verification results across connections. A
//! policy change invalidates both caches.

use std::cell::{Cell, Ref, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use super::credentials::Credentials;
use super::identity::{Identity, Scope};
use super::policy::Policy;
use super::secret::{Mac, same};
use crate::tls::CertificateNames;

/// The longest credentials that a connection remembers; longer ones are looked up each time.
const REMEMBERED_BYTES_MAX: usize = 4 << 10;
/// How many accepted credentials a core remembers for all connections.
const GRANTED_MAX: usize = 4096;
/// The same for refused ones.
const REFUSED_MAX: usize = 1024;

/// Whether a request is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Granted,
    /// It is if it is about keys for which the caller has the scope ([`Identity::may`]).
    GrantedInPart(Scope),
    Refused(Refusal),
    /// A [`Check`] must be made first.
    Unverified,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// It has no valid credentials.
    Unauthorized {
        /// Whether it has a password that is accepted only over TLS.
        in_the_clear: bool,
        /// Whether a password would be accepted.
        takes_passwords: bool,
    },
    Forbidden(Scope),
    /// The caller has it for some keys, and the request is about others.
    ForbiddenHere(Scope),
    /// Its credentials cannot be checked now.
    Busy,
}

/// A verification of credentials that takes too long for a core.
pub enum Check {
    Password(Login),
    /// The identity behind an identity token.
    Token(String),
}

/// A name and a password, and what the policy has under that name. It is not `Debug`, so that it cannot be logged.
pub struct Login {
    pub username: String,
    pub password: Vec<u8>,
    pub hash: Arc<str>,
    /// The user's identity; none when there is no such user.
    pub identity: Option<Arc<Identity>>,
}

/// What a check has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The identity, valid until this second.
    Granted(Arc<Identity>, u64),
    /// The credentials are wrong, until this second at least.
    Refused(u64),
    /// Too many checks were waiting.
    Busy,
}

/// Who is behind a connection, as far as that is known.
#[derive(Debug, Default)]
pub struct Caller {
    /// Whether it uses TLS.
    encrypted: bool,
    /// The names in a certificate that was verified.
    certificate: Option<Box<CertificateNames>>,
    remembered: RefCell<Remembered>,
}

/// The identity of a connection, with the credentials and the policy it follows from.
#[derive(Debug, Default)]
struct Remembered {
    policy: u64,
    authorization: Box<[u8]>,
    identity: Option<Arc<Identity>>,
    in_the_clear: bool,
    until_s: u64,
    /// When an identity of this connection has last expired.
    expired_s: u64,
    /// Whether a check could not be made. Only the refusal clears it, because a login may first look up the
    /// connection's former credentials, and would otherwise ask for the same check for ever.
    busy: bool,
}

impl Caller {
    /// `certificate` has the names of a verified client certificate.
    pub fn new(encrypted: bool, certificate: Option<CertificateNames>) -> Self {
        Self {
            encrypted,
            certificate: certificate.map(Box::new),
            remembered: RefCell::default(),
        }
    }

    pub fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    /// The second in which its credentials have last expired, or 0.
    pub fn expired_s(&self) -> u64 {
        self.remembered.borrow().expired_s
    }

    /// The identity behind the last request.
    #[inline]
    pub fn identity(&self) -> Option<Ref<'_, Arc<Identity>>> {
        Ref::filter_map(self.remembered.borrow(), |remembered| {
            remembered.identity.as_ref()
        })
        .ok()
    }
}

/// What checks have found, by the MAC of the credentials. Accepted and refused ones are apart,
/// so that no number of wrong passwords pushes the right ones out.
#[derive(Debug, Default)]
struct Checked {
    granted: HashMap<Mac, (Arc<Identity>, u64)>,
    refused: HashMap<Mac, u64>,
}

impl Checked {
    /// `None` when the credentials were found to be wrong: a certificate may still be valid.
    fn get(&self, mac: &Mac, now_s: u64) -> Option<Resolved> {
        if let Some((identity, until_s)) = self.granted.get(mac)
            && now_s < *until_s
        {
            return Some(Resolved::Known(Arc::clone(identity), *until_s));
        }
        let is_refused = self.refused.get(mac).is_some_and(|until| now_s < *until);
        (!is_refused).then_some(Resolved::Unverified)
    }

    fn insert(&mut self, mac: Mac, outcome: Outcome, now_s: u64) {
        match outcome {
            Outcome::Granted(identity, until_s) => {
                if self.granted.len() >= GRANTED_MAX {
                    self.granted.retain(|_, (_, until_s)| now_s < *until_s);
                }
                if self.granted.len() >= GRANTED_MAX {
                    self.granted.clear();
                }
                self.granted.insert(mac, (identity, until_s));
            }
            Outcome::Refused(until_s) => {
                if self.refused.len() >= REFUSED_MAX {
                    self.refused.clear();
                }
                self.refused.insert(mac, until_s);
            }
            Outcome::Busy => {}
        }
    }
}

/// The result of looking credentials up.
enum Resolved {
    /// The identity, valid until this second.
    Known(Arc<Identity>, u64),
    /// There is no identity behind them.
    Nobody { in_the_clear: bool },
    /// A check must be made first.
    Unverified,
}

#[derive(Debug)]
pub struct Authenticator {
    policy: RefCell<Arc<Policy>>,
    number: Cell<u64>,
    open: Cell<bool>,
    admits_anonymous: Cell<bool>,
    checked: RefCell<Checked>,
    now_s: Cell<u64>,
}

impl Authenticator {
    /// `number` tells policies apart, and is not 0.
    pub fn new(policy: Arc<Policy>, number: u64, now_s: u64) -> Self {
        debug_assert_ne!(number, 0, "0 is the number of no policy");
        Self {
            number: Cell::new(number),
            open: Cell::new(policy.is_open()),
            admits_anonymous: Cell::new(policy.admits_anonymous()),
            policy: RefCell::new(policy),
            checked: RefCell::default(),
            now_s: Cell::new(now_s),
        }
    }

    /// Uses another policy from now on, and forgets what followed from the former one.
    pub fn set_policy(&self, policy: Arc<Policy>, number: u64) {
        self.open.set(policy.is_open());
        self.admits_anonymous.set(policy.admits_anonymous());
        self.policy.replace(policy);
        self.number.set(number);
        self.checked.take();
    }

    /// Sets the time, in whole seconds since 1970.
    pub fn set_now(&self, now_s: u64) {
        if now_s < self.now_s.replace(now_s) {
            // A clock that ran ahead may have refused valid tokens.
            self.checked.borrow_mut().refused.clear();
        }
    }

    pub fn now_s(&self) -> u64 {
        self.now_s.get()
    }

    pub fn policy(&self) -> Arc<Policy> {
        Arc::clone(&self.policy.borrow())
    }

    /// Whether a request with this `Authorization` is allowed something that requires `scope`,
    /// if it requires any.
    #[inline]
    pub fn admit(
        &self,
        caller: &Caller,
        authorization: Option<&[u8]>,
        scope: Option<Scope>,
    ) -> Decision {
        let Some(scope) = scope else {
            return Decision::Granted;
        };
        let shown = authorization.unwrap_or_default();
        let mut remembered = caller.remembered.borrow_mut();
        let known = remembered.policy == self.number.get()
            && self.now_s.get() < remembered.until_s
            && (self.open.get() || same(&remembered.authorization, shown));
        if !known && !self.find(caller, authorization, &mut remembered) {
            if std::mem::take(&mut remembered.busy) {
                return Decision::Refused(Refusal::Busy);
            }
            return Decision::Unverified;
        }
        match &remembered.identity {
            Some(identity) if identity.scopes.contains(scope) => Decision::Granted,
            Some(identity) if identity.has_in_part(scope) => Decision::GrantedInPart(scope),
            Some(_) => Decision::Refused(Refusal::Forbidden(scope)),
            None => Decision::Refused(Refusal::Unauthorized {
                in_the_clear: remembered.in_the_clear,
                takes_passwords: self.takes_passwords(caller),
            }),
        }
    }

    /// Whether callers need no credentials.
    #[inline]
    pub fn admits_anonymous(&self) -> bool {
        self.admits_anonymous.get()
    }

    /// Who a caller is. Where credentials are optional, one that has shown none is anonymous even before its
    /// first request for a key.
    pub fn identity_of(&self, caller: &Caller) -> Option<Arc<Identity>> {
        if caller.identity().is_none() && self.admits_anonymous() && !self.open.get() {
            self.admit(caller, None, Some(Scope::Read));
        }
        caller.identity().as_deref().cloned()
    }

    /// Whether the last request of this caller would be granted this scope now, without a
    /// check: for responses that take long.
    pub fn still_admits(&self, caller: &Caller, scope: Option<Scope>) -> bool {
        let shown = caller.remembered.borrow().authorization.clone();
        let shown = (!shown.is_empty()).then_some(&*shown);
        self.admit(caller, shown, scope) == Decision::Granted
    }

    fn takes_passwords(&self, caller: &Caller) -> bool {
        let policy = self.policy.borrow();
        policy.has_users() && (caller.encrypted || !policy.basic_needs_tls())
    }

    /// Looks the identity up and remembers it. Returns false if a check must be made first.
    #[cold]
    fn find(
        &self,
        caller: &Caller,
        authorization: Option<&[u8]>,
        remembered: &mut Remembered,
    ) -> bool {
        let (identity, in_the_clear, until_s) = match self.resolve(caller, authorization) {
            Resolved::Unverified => return false,
            Resolved::Known(identity, until_s) => (Some(identity), false, until_s),
            Resolved::Nobody { in_the_clear } => (None, in_the_clear, 0),
        };
        let shown = authorization.unwrap_or_default();
        // Credentials that are long or wrong are not kept: there are many connections.
        let keeps = identity.is_some() && shown.len() <= REMEMBERED_BYTES_MAX;
        if self.open.get() || !keeps {
            remembered.authorization = Box::default();
        } else if *remembered.authorization != *shown {
            remembered.authorization = Box::from(shown);
        }
        remembered.policy = if keeps { self.number.get() } else { 0 };
        if remembered.identity.is_some() && remembered.until_s <= self.now_s.get() {
            remembered.expired_s = remembered.until_s;
        }
        remembered.identity = identity;
        remembered.in_the_clear = in_the_clear;
        remembered.until_s = until_s;
        true
    }

    /// The contract's order: bearer token, HTTP Basic, client certificate, identity
    /// token, anonymous.
    fn resolve(&self, caller: &Caller, authorization: Option<&[u8]>) -> Resolved {
        let policy = self.policy.borrow();
        let known = |identity: &Arc<Identity>| Resolved::Known(Arc::clone(identity), u64::MAX);
        let checked = || {
            let mac = policy.mac(authorization.unwrap_or_default());
            self.checked.borrow().get(&mac, self.now_s.get())
        };
        let credentials = authorization.and_then(|field| policy.credentials(field));
        let mut in_the_clear = false;
        if let Some(Credentials::Bearer(token)) = credentials
            && let Some(identity) = policy.token(token)
        {
            return known(identity);
        }
        if matches!(credentials, Some(Credentials::Basic { .. })) && policy.has_users() {
            in_the_clear = policy.basic_needs_tls() && !caller.encrypted;
            if !in_the_clear && let Some(resolved) = checked() {
                return resolved;
            }
        }
        let certificate = caller.certificate.as_deref();
        if let Some(identity) = certificate.and_then(|names| policy.certificates.find(names)) {
            return known(&identity);
        }
        if matches!(credentials, Some(Credentials::Bearer(_)))
            && policy.identity_tokens
            && let Some(resolved) = checked()
        {
            return match resolved {
                Resolved::Known(identity, until_s) => {
                    Resolved::Known(policy.oidc_subjects.extend(identity), until_s)
                }
                unknown => unknown,
            };
        }
        match &policy.anonymous {
            Some(identity) => known(identity),
            None => Resolved::Nobody { in_the_clear },
        }
    }

    /// The check for credentials that are [`Decision::Unverified`],
    /// and the MAC to note the outcome under. Without a check they are wrong.
    pub fn check(&self, authorization: &[u8]) -> (Mac, Option<Check>) {
        let policy = self.policy.borrow();
        let check = match policy.credentials(authorization) {
            Some(Credentials::Basic { username, password }) => {
                let (hash, identity) = match policy.user(&username) {
                    Ok(user) => (Some(&user.hash), Some(Arc::clone(&user.identity))),
                    Err(decoy) => (decoy, None),
                };
                let login = hash.cloned().map(|hash| Login {
                    username,
                    password,
                    hash,
                    identity,
                });
                login.map(Check::Password)
            }
            Some(Credentials::Bearer(token)) => {
                String::from_utf8(token.to_vec()).ok().map(Check::Token)
            }
            None => None,
        };
        (policy.mac(authorization), check)
    }

    pub fn number(&self) -> u64 {
        self.number.get()
    }

    /// Remembers the outcome of a check, unless the policy has changed since: `number` is that of
    /// the policy the check was made under.
    pub fn note(&self, caller: &Caller, number: u64, mac: Mac, outcome: Outcome) {
        match outcome {
            Outcome::Busy => caller.remembered.borrow_mut().busy = true,
            outcome if number == self.number.get() => {
                let now_s = self.now_s.get();
                self.checked.borrow_mut().insert(mac, outcome, now_s);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::super::secret::MacKey;
    use super::*;

    const NOW_S: u64 = 1_000;
    const HASH: &str = "$2b$04$hUcCMElUiUYuOyO1dVJ7iuWzHGpXQJ4GvPnF6v0gYO4V4nT8hZ1q2";
    const NOT_FOUND_OUT: Decision = Decision::Unverified;
    const UNAUTHORIZED: Decision = Decision::Refused(Refusal::Unauthorized {
        in_the_clear: false,
        takes_passwords: true,
    });

    fn policy(more: &str) -> Arc<Policy> {
        let text = format!(
            "tokens: [{{id: reader, token: r, scopes: [read]}},\
                      {{id: writer, token: w, scopes: [write]}}]\n\
             users: [{{id: olga, username: olga, password_bcrypt: '{HASH}', scopes: [admin]}}]\n\
             cert_identities: [{{subject_cn: batch, scopes: [read]}}]\n{more}"
        );
        Arc::new(Policy::parse(&text, &MacKey::new().unwrap()).unwrap())
    }

    fn auth(more: &str) -> Authenticator {
        Authenticator::new(policy(more), 1, NOW_S)
    }

    fn tls() -> Caller {
        Caller::new(true, None)
    }

    fn with_certificate(common_name: &str) -> Caller {
        let names = CertificateNames {
            common_name: Some(common_name.to_owned()),
            ..CertificateNames::default()
        };
        Caller::new(true, Some(names))
    }

    fn basic(pair: &str) -> Vec<u8> {
        format!("Basic {}", STANDARD.encode(pair)).into_bytes()
    }

    fn id(caller: &Caller) -> String {
        caller.identity().unwrap().id.to_string()
    }

    /// Asks for the scope; carries out the check there may be with this outcome.
    fn after(
        auth: &Authenticator,
        caller: &Caller,
        shown: &[u8],
        scope: Scope,
        found: impl FnOnce(Check) -> Outcome,
    ) -> Decision {
        assert_eq!(auth.admit(caller, Some(shown), Some(scope)), NOT_FOUND_OUT);
        let number = auth.number();
        let (mac, check) = auth.check(shown);
        let outcome = check.map_or(Outcome::Refused(u64::MAX), found);
        auth.note(caller, number, mac, outcome);
        auth.admit(caller, Some(shown), Some(scope))
    }

    fn is_olga(check: Check) -> Outcome {
        match check {
            Check::Password(Login {
                password,
                identity: Some(identity),
                ..
            }) if password == b"pw" => Outcome::Granted(identity, u64::MAX),
            _ => Outcome::Refused(u64::MAX),
        }
    }

    #[test]
    fn a_token_passes_with_its_scope_only_and_none_includes_another() {
        let (auth, caller) = (auth(""), tls());
        let admit = |shown: &str, scope| auth.admit(&caller, Some(shown.as_bytes()), Some(scope));
        assert_eq!(admit("Bearer r", Scope::Read), Decision::Granted);
        assert_eq!(id(&caller), "reader");
        let forbidden = Decision::Refused(Refusal::Forbidden(Scope::Write));
        assert_eq!(admit("Bearer r", Scope::Write), forbidden);
        assert_eq!(admit("Bearer w", Scope::Write), Decision::Granted);
        let forbidden = Decision::Refused(Refusal::Forbidden(Scope::Read));
        assert_eq!(admit("Bearer w", Scope::Read), forbidden);
        assert_eq!(admit("Bearer x", Scope::Read), UNAUTHORIZED);
        assert_eq!(auth.admit(&caller, None, Some(Scope::Read)), UNAUTHORIZED);
    }

    #[test]
    fn what_needs_no_scope_passes_whatever_is_shown() {
        let auth = auth("");
        for shown in [None, Some(&b"Bearer x"[..]), Some(&basic("olga:no")[..])] {
            assert_eq!(auth.admit(&tls(), shown, None), Decision::Granted);
        }
    }

    #[test]
    fn a_password_is_checked_once_and_then_known_on_every_connection() {
        let (auth, shown) = (auth(""), basic("olga:pw"));
        let first = after(&auth, &tls(), &shown, Scope::Admin, is_olga);
        assert_eq!(first, Decision::Granted);
        let other = tls();
        let admitted = auth.admit(&other, Some(&shown), Some(Scope::Admin));
        assert_eq!(
            (admitted, id(&other)),
            (Decision::Granted, "olga".to_owned())
        );
    }

    #[test]
    fn a_wrong_password_and_a_wrong_name_are_checked_alike_and_refused() {
        let auth = auth("");
        for pair in ["olga:wrong", "nobody:pw"] {
            let caller = tls();
            let found = after(&auth, &caller, &basic(pair), Scope::Read, |check| {
                assert!(matches!(&check, Check::Password(Login { hash, .. }) if &**hash == HASH));
                is_olga(check)
            });
            assert_eq!(found, UNAUTHORIZED, "{pair}");
        }
    }

    #[test]
    fn a_password_in_the_clear_is_refused_unless_the_policy_says_otherwise() {
        let (caller, shown) = (Caller::default(), basic("olga:pw"));
        let refused = Decision::Refused(Refusal::Unauthorized {
            in_the_clear: true,
            takes_passwords: false,
        });
        let admitted = auth("").admit(&caller, Some(&shown), Some(Scope::Admin));
        assert_eq!(admitted, refused);
        let lax = auth("allow_basic_without_tls: true");
        let caller = Caller::default();
        assert_eq!(
            after(&lax, &caller, &shown, Scope::Admin, is_olga),
            Decision::Granted
        );
    }

    #[test]
    fn the_first_that_matches_wins() {
        let auth = Authenticator::new(policy(""), 1, NOW_S);
        let batch = with_certificate("batch");
        let admit = |shown| auth.admit(&batch, shown, Some(Scope::Read));
        assert_eq!(
            (admit(None), id(&batch)),
            (Decision::Granted, "batch".to_owned())
        );
        assert_eq!(admit(Some(b"Bearer r")), Decision::Granted);
        assert_eq!(id(&batch), "reader", "a token goes before a certificate");
        assert_eq!(admit(Some(b"Bearer x")), Decision::Granted);
        assert_eq!(
            id(&batch),
            "batch",
            "a wrong token does not stand in its way"
        );
        let found = after(&auth, &batch, &basic("olga:wrong"), Scope::Read, is_olga);
        assert_eq!((found, id(&batch)), (Decision::Granted, "batch".to_owned()));
        let stranger = with_certificate("stranger");
        assert_eq!(auth.admit(&stranger, None, Some(Scope::Read)), UNAUTHORIZED);
    }

    #[test]
    fn an_identity_token_is_checked_after_everything_else_and_lapses() {
        let known = Policy::closed(&MacKey::new().unwrap()).with_identity_tokens();
        let auth = Authenticator::new(Arc::new(known), 1, NOW_S);
        let caller = Caller::default();
        let scopes = [Scope::Read].into_iter().collect();
        let someone = Arc::new(Identity::new(Arc::from("someone"), scopes));
        let found = after(&auth, &caller, b"Bearer a.b.c", Scope::Read, |check| {
            assert!(matches!(check, Check::Token(token) if token == "a.b.c"));
            Outcome::Granted(someone, NOW_S + 10)
        });
        assert_eq!(
            (found, id(&caller)),
            (Decision::Granted, "someone".to_owned())
        );
        let again = || auth.admit(&caller, Some(b"Bearer a.b.c"), Some(Scope::Read));
        auth.set_now(NOW_S + 9);
        assert_eq!(again(), Decision::Granted);
        auth.set_now(NOW_S + 10);
        assert_eq!(again(), NOT_FOUND_OUT);
        let unreadable = after(&auth, &caller, b"Bearer \xff", Scope::Read, |_| {
            panic!("there is nothing to check")
        });
        assert!(matches!(unreadable, Decision::Refused(_)));
    }

    #[test]
    fn what_a_clock_that_ran_ahead_had_refused_is_checked_again() {
        let known = Policy::closed(&MacKey::new().unwrap()).with_identity_tokens();
        let auth = Authenticator::new(Arc::new(known), 1, NOW_S + 3_600);
        let (caller, shown) = (Caller::default(), b"Bearer a.b.c");
        let refused = after(&auth, &caller, shown, Scope::Read, |_| {
            Outcome::Refused(NOW_S + 3_602)
        });
        assert!(matches!(refused, Decision::Refused(_)));
        auth.set_now(NOW_S);
        let again = auth.admit(&caller, Some(shown), Some(Scope::Read));
        assert_eq!(again, NOT_FOUND_OUT);
    }

    #[test]
    fn a_new_policy_ends_what_was_known_at_once() {
        let (auth, caller) = (auth(""), tls());
        let shown = basic("olga:pw");
        after(&auth, &caller, &shown, Scope::Admin, is_olga);
        let (mac, _) = auth.check(&shown);
        let other = Policy::of_tokens(&["t"], &MacKey::new().unwrap());
        auth.set_policy(Arc::new(other), 2);
        let admitted = auth.admit(&caller, Some(&shown), Some(Scope::Admin));
        assert!(matches!(
            admitted,
            Decision::Refused(Refusal::Unauthorized { .. })
        ));
        let admitted = auth.admit(&caller, Some(b"Bearer r"), Some(Scope::Read));
        assert!(matches!(admitted, Decision::Refused(_)));

        // An outcome that comes late, from the time before, counts for nothing.
        auth.set_policy(policy(""), 3);
        let olga = Arc::clone(&policy("").user("olga").unwrap().identity);
        auth.note(&caller, 1, mac, Outcome::Granted(olga, u64::MAX));
        let admitted = auth.admit(&caller, Some(&shown), Some(Scope::Admin));
        assert_eq!(admitted, NOT_FOUND_OUT);
    }

    #[test]
    fn an_answer_that_goes_on_ends_with_what_admitted_it() {
        let (auth, caller) = (auth(""), Caller::default());
        let read = Some(Scope::Read);
        assert!(!auth.still_admits(&caller, read));
        auth.admit(&caller, Some(b"Bearer r"), read);
        assert!(auth.still_admits(&caller, read));
        assert!(!auth.still_admits(&caller, Some(Scope::Admin)));
        auth.set_policy(policy(""), 2);
        assert!(
            auth.still_admits(&caller, read),
            "the new policy knows it as well"
        );
        let other = Policy::of_tokens(&["t"], &MacKey::new().unwrap());
        auth.set_policy(Arc::new(other), 3);
        assert!(!auth.still_admits(&caller, read));
    }

    #[test]
    fn anybody_passes_where_the_policy_lets_them_and_credentials_still_count() {
        let (auth, caller) = (auth("allow_anonymous: true"), Caller::default());
        let admit = |shown| auth.admit(&caller, shown, Some(Scope::Write));
        assert_eq!(
            (admit(None), id(&caller)),
            (Decision::Granted, "anonymous".to_owned())
        );
        let forbidden = Decision::Refused(Refusal::Forbidden(Scope::Write));
        assert_eq!(admit(Some(b"Bearer r")), forbidden);
        assert_eq!(admit(Some(b"Bearer x")), Decision::Granted);
    }

    #[test]
    fn a_check_without_room_refuses_one_request_and_is_tried_again() {
        let (auth, caller, shown) = (auth(""), tls(), basic("olga:pw"));
        let busy = after(&auth, &caller, &shown, Scope::Admin, |_| Outcome::Busy);
        assert_eq!(busy, Decision::Refused(Refusal::Busy));
        let found = after(&auth, &caller, &shown, Scope::Admin, is_olga);
        assert_eq!(found, Decision::Granted);
    }

    #[test]
    fn what_is_remembered_is_bounded() {
        let auth = auth("");
        let identity = Arc::new(Identity::anonymous());
        for number in 0..GRANTED_MAX + REFUSED_MAX {
            let (mac, _) = auth.check(format!("Bearer {number}").as_bytes());
            let granted = Outcome::Granted(Arc::clone(&identity), u64::MAX);
            auth.note(&tls(), 1, mac, granted);
            auth.note(&tls(), 1, mac, Outcome::Refused(u64::MAX));
        }
        let checked = auth.checked.borrow();
        assert!(checked.granted.len() <= GRANTED_MAX);
        assert!(checked.refused.len() <= REFUSED_MAX);
    }
}
