//! Per-thread access control, based on the current policy and cached verification results.
//!
//! A client certificate is verified when the connection is made, and again with the first request after
//! the CA has changed. When it has expired or is not trusted any more, the connection is closed.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, UnixTime};

use super::security::{ListenerKind, Security};
use super::verifying::{Verifiers, Verifying};
use crate::auth::{Authenticator, Caller, Decision, Identity, Refusal, Scope};
use crate::clock::UnixMs;
use crate::namespace::Namespace;
use crate::runtime::{wall_time, yield_to_io};
use crate::server::ApiError;
use crate::server::http::AccessDecision;
use crate::tls::CertificateNames;
use crate::tls::config::chain_end;
use crate::tls::{ClientVerifier, TlsStream};

/// A connection has this long to log in again, from the moment at which its credentials stop being valid. So all
/// connections of a pool share this time, even if they are used one after the other.
const LOGIN_GRACE_MS: u64 = 1000;

/// Requests that come so soon after the first refusal were sent before the client could react to it.
const REACTION_MS: u64 = 20;

/// Requests that were turned away.
#[derive(Clone, Copy, Debug, Default)]
pub struct Refused {
    pub unauthorized: u64,
    pub forbidden: u64,
    /// Because too many credentials were waiting to be verified.
    pub busy: u64,
}

/// Who speaks on a connection.
pub struct Session {
    caller: Caller,
    listener: ListenerKind,
    /// The client's own first.
    certificates: Vec<CertificateDer<'static>>,
    /// The number of the [`Security`] that they were last verified under.
    verified_under: Cell<u64>,
    verified_by: RefCell<Option<ClientVerifier>>,
    /// The first second in which one of them has expired.
    expires_s: u64,
    /// When it was first told that its login is no longer valid.
    told_ms: Cell<u64>,
}

impl Session {
    /// Logs who asks to flush a namespace, or everything.
    pub fn log_flush(
        &self,
        protocol: &str,
        client: impl std::fmt::Display,
        namespace: Option<Namespace>,
    ) {
        let identity = self.caller().identity();
        tracing::warn!(
            protocol,
            %client,
            identity = identity.as_ref().map(|it| &*it.id),
            namespace = namespace.as_ref().map_or("*", Namespace::name),
            "flush requested"
        );
    }

    pub fn in_the_clear(listener: ListenerKind) -> Self {
        Self {
            caller: Caller::default(),
            listener,
            certificates: Vec::new(),
            verified_under: Cell::new(0),
            verified_by: RefCell::new(None),
            expires_s: u64::MAX,
            told_ms: Cell::new(0),
        }
    }

    /// `security` has made the handshake.
    pub fn over_tls(listener: ListenerKind, stream: &TlsStream, security: &Security) -> Self {
        let certificates = stream.peer_certificates().unwrap_or_default();
        let names = certificates.first().map(|own| CertificateNames::of(own));
        Self {
            caller: Caller::new(true, names),
            listener,
            certificates: certificates.to_vec(),
            verified_under: Cell::new(security.number),
            verified_by: RefCell::new(security.clients(listener).cloned()),
            expires_s: expires_s(certificates),
            told_ms: Cell::new(0),
        }
    }

    pub fn is_encrypted(&self) -> bool {
        self.caller.is_encrypted()
    }

    /// Whether the client has shown a certificate that `verifier` accepts.
    pub fn is_trusted_by(&self, verifier: &ClientVerifier) -> bool {
        verifier.verify(&self.certificates, UnixTime::now()).is_ok()
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }
}

fn expires_s(certificates: &[CertificateDer<'_>]) -> u64 {
    if certificates.is_empty() {
        return u64::MAX;
    }
    // An unreadable certificate, or one that expired before 1970, is never valid.
    let last = chain_end(certificates).and_then(|last| u64::try_from(last).ok());
    last.map_or(0, |last| last.saturating_add(1))
}

pub struct AccessControl {
    authenticator: Authenticator,
    verifying: Verifying,
    security: RefCell<Arc<Security>>,
    /// When that was last replaced.
    changed_ms: Cell<u64>,
    refused: Cell<Refused>,
}

impl AccessControl {
    pub fn new(security: Arc<Security>, verifiers: Verifiers, now: UnixMs) -> Self {
        let policy = Arc::clone(&security.policy);
        Self {
            authenticator: Authenticator::new(policy, security.number, now.0 / 1000),
            verifying: Verifying::new(verifiers),
            security: RefCell::new(security),
            changed_ms: Cell::new(0),
            refused: Cell::default(),
        }
    }

    /// Decides by other rules from now on.
    pub fn set_security(&self, security: Arc<Security>) {
        self.authenticator
            .set_policy(Arc::clone(&security.policy), security.number);
        self.security.replace(security);
        self.changed_ms.set(wall_time().0);
    }

    pub fn security(&self) -> Arc<Security> {
        Arc::clone(&self.security.borrow())
    }

    pub fn set_now(&self, now: UnixMs) {
        self.authenticator.set_now(now.0 / 1000);
    }

    pub fn refused(&self) -> Refused {
        self.refused.get()
    }

    /// Whether a request with this `Authorization` may do something that needs `scope`, whatever the keys.
    #[inline]
    pub fn admit(
        &self,
        session: &Session,
        authorization: Option<&[u8]>,
        scope: Option<Scope>,
    ) -> AccessDecision {
        self.admit_to_keys(session, authorization, scope, |_, _| false)
    }

    /// The same for a request on keys. If its caller has the scope for a part of them, `is_within` says whether it is about no
    /// others.
    #[inline]
    pub fn admit_to_keys(
        &self,
        session: &Session,
        authorization: Option<&[u8]>,
        scope: Option<Scope>,
        is_within: impl FnOnce(&Identity, Scope) -> bool,
    ) -> AccessDecision {
        if let Some(expelled) = self.check_certificates(session) {
            return expelled;
        }
        if scope.is_none() {
            return AccessDecision::Open;
        }
        match self
            .authenticator
            .admit(&session.caller, authorization, scope)
        {
            Decision::Granted => AccessDecision::Granted,
            Decision::GrantedInPart(scope) => {
                let caller = session.caller.identity();
                match caller.is_some_and(|caller| is_within(&caller, scope)) {
                    true => AccessDecision::Granted,
                    false => self.refuse(Refusal::ForbiddenHere(scope)),
                }
            }
            Decision::Unverified => AccessDecision::Unverified,
            Decision::Refused(refusal) => self.refuse(refusal),
        }
    }

    /// Whether the client has logged in, has shown a certificate, or needs to do neither.
    #[inline]
    pub fn knows(&self, session: &Session) -> bool {
        self.authenticator.admits_anonymous()
            || session.caller.identity().is_some()
            || !session.certificates.is_empty()
    }

    /// See [`Authenticator::identity_of`].
    pub fn identity_of(&self, session: &Session) -> Option<Arc<Identity>> {
        self.authenticator.identity_of(&session.caller)
    }

    /// The refusal of a client whose certificate has expired or is not trusted any more.
    #[inline]
    pub fn check_certificates(&self, session: &Session) -> Option<AccessDecision> {
        if session.certificates.is_empty() {
            return None;
        }
        let is_known = session.verified_under.get() == self.authenticator.number();
        if is_known && self.authenticator.now_s() < session.expires_s {
            return None;
        }
        self.verify_certificates(session)
    }

    /// See [`KeyService::refuse_lapsed_login`](crate::service::KeyService::refuse_lapsed_login).
    #[cold]
    pub fn refuse_lapsed_login(&self, session: &Session) -> bool {
        let now_ms = wall_time().0;
        let lapsed_ms = (session.caller.expired_s() * 1000).max(self.changed_ms.get());
        if session.told_ms.get() <= lapsed_ms {
            session.told_ms.set(now_ms);
        }
        now_ms >= (lapsed_ms + LOGIN_GRACE_MS).max(session.told_ms.get() + REACTION_MS)
    }

    /// Whether a streamed response may go on.
    pub fn still_admits(&self, session: &Session, scope: Option<Scope>) -> bool {
        self.check_certificates(session).is_none()
            && self.authenticator.still_admits(&session.caller, scope)
    }

    #[cold]
    fn verify_certificates(&self, session: &Session) -> Option<AccessDecision> {
        let security = self.security.borrow();
        let clients = security.clients(session.listener);
        let in_time = self.authenticator.now_s() < session.expires_s;
        // If the CA is still the same, no signature is verified again.
        let by_the_same = match (&*session.verified_by.borrow(), clients) {
            (Some(former), Some(clients)) => former.is(clients),
            (former, clients) => former.is_none() && clients.is_none(),
        };
        let verifies = |clients: &ClientVerifier| {
            let verified = clients.verify(&session.certificates, UnixTime::now());
            verified.is_ok()
        };
        if in_time && (by_the_same || clients.is_none_or(verifies)) {
            session.verified_under.set(self.authenticator.number());
            session.verified_by.replace(clients.cloned());
            return None;
        }
        let mut refused = self.refused.get();
        refused.unauthorized += 1;
        self.refused.set(refused);
        Some(AccessDecision::DeniedAndClose(
            ApiError::certificate_no_longer_good(),
        ))
    }

    #[cold]
    fn refuse(&self, refusal: Refusal) -> AccessDecision {
        let mut refused = self.refused.get();
        match refusal {
            Refusal::Unauthorized { .. } => refused.unauthorized += 1,
            Refusal::Forbidden(_) | Refusal::ForbiddenHere(_) => refused.forbidden += 1,
            Refusal::Busy => refused.busy += 1,
        }
        self.refused.set(refused);
        AccessDecision::Denied(ApiError::refused(refusal))
    }

    /// Has credentials verified, so that the next [`AccessControl::admit`] knows them.
    pub async fn verify(&self, session: &Session, authorization: &[u8]) {
        // Some outcomes are known at once, and the connection then goes on without having waited.
        yield_to_io().await;
        let token_verifier = self.security.borrow().token_verifier.clone();
        let (authenticator, caller) = (&self.authenticator, &session.caller);
        self.verifying
            .verify(authenticator, caller, token_verifier, authorization)
            .await;
    }
}
