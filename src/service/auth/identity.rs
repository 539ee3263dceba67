//! Who a caller is and what it may do.

use std::sync::Arc;

use crate::bytes::{Malformed, Reader, put_part};
use crate::namespace::Namespace;

/// A permission. None of [`Scope::ALL`] includes another: `write` does not allow reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// To read keys and the state of the cluster.
    Read,
    /// To write and delete keys.
    Write,
    /// To control nodes.
    Admin,
    /// To record CPU profiles. It is a part of `admin`, and only a policy file can grant it alone.
    Profile,
}

impl Scope {
    /// In the order in which they are listed.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// Its name in policies, tokens and answers.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Profile => "admin:profile",
        }
    }

    /// Its name as a capability of the cache.
    pub fn capability(self) -> &'static str {
        match self {
            Self::Read => "cache.read",
            Self::Write => "cache.write",
            Self::Admin => "cache.admin",
            Self::Profile => "cache.admin:profile",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|scope| scope.name() == name)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scopes(u8);

impl Scopes {
    pub const ALL: Self = Self(0b111);

    #[inline]
    pub fn contains(self, scope: Scope) -> bool {
        let granting = match scope {
            Scope::Profile => 1 << Scope::Profile as u8 | 1 << Scope::Admin as u8,
            scope => 1 << scope as u8,
        };
        self.0 & granting != 0
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Each scope in the set, in the order of [`Scope::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Scope> {
        Scope::ALL
            .into_iter()
            .filter(move |&scope| self.contains(scope))
    }
}

impl FromIterator<Scope> for Scopes {
    fn from_iter<I: IntoIterator<Item = Scope>>(scopes: I) -> Self {
        let bits = scopes.into_iter().map(|scope| 1 << scope as u8);
        Self(bits.fold(0, std::ops::BitOr::bitor))
    }
}

/// A scope for a part of the keys: `write:shop` for a namespace, `write:shop/cart:` for those of its keys that begin so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialScope {
    scope: Scope,
    namespace: Namespace,
    prefix: Box<[u8]>,
}

impl PartialScope {
    /// Parses a name such as `write:shop`. There is no `admin` for a part of the keys.
    pub fn named(name: &str) -> Option<Self> {
        let (scope, keys) = name.split_once(':')?;
        let (namespace, prefix) = keys.split_once('/').unwrap_or((keys, ""));
        Some(Self {
            scope: Scope::named(scope).filter(|scope| *scope != Scope::Admin)?,
            namespace: Namespace::parse(namespace.as_bytes())?,
            prefix: Box::from(prefix.as_bytes()),
        })
    }
}

/// A caller that is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// What it is called in answers and logs.
    pub id: Arc<str>,
    pub scopes: Scopes,
    /// What it may do with a part of the keys. Only requests of clients that are about keys heed it: to all else this is no
    /// right.
    pub partial: Arc<[PartialScope]>,
}

const ANONYMOUS: &str = "anonymous";

impl Identity {
    pub fn new(id: Arc<str>, scopes: Scopes) -> Self {
        Self {
            id,
            scopes,
            partial: Arc::default(),
        }
    }

    /// Appends its scopes, for a node that runs a script in this one's place.
    pub fn put_scopes(&self, out: &mut Vec<u8>) {
        out.push(self.scopes.0);
        for partial in &*self.partial {
            out.push(u8::from(partial.scope == Scope::Write));
            put_part(out, partial.namespace.name().as_bytes());
            put_part(out, &partial.prefix);
        }
    }

    /// The inverse of [`Identity::put_scopes`].
    ///
    /// # Errors
    ///
    /// If they are malformed.
    pub fn of_scopes(mut reader: Reader<'_>) -> Result<Self, Malformed> {
        let (scopes, mut partial) = (Scopes(reader.u8()?), Vec::new());
        while let Ok(writes) = reader.u8() {
            partial.push(PartialScope {
                scope: if writes == 0 {
                    Scope::Read
                } else {
                    Scope::Write
                },
                namespace: Namespace::parse(reader.part()?).ok_or(Malformed)?,
                prefix: reader.part()?.into(),
            });
        }
        Ok(Self {
            partial: partial.into(),
            ..Self::new("".into(), scopes)
        })
    }

    /// Whether it has this scope for some keys.
    pub fn has_in_part(&self, scope: Scope) -> bool {
        self.partial.iter().any(|partial| partial.scope == scope)
    }

    /// Whether it has this scope for all keys of a namespace that begin so. A whole key is a beginning, too.
    #[inline]
    pub fn may(&self, scope: Scope, namespace: &Namespace, beginning: &[u8]) -> bool {
        self.scopes.contains(scope)
            || self.partial.iter().any(|partial| {
                partial.scope == scope
                    && partial.namespace == *namespace
                    && beginning.starts_with(&partial.prefix)
            })
    }

    /// Whether it may read every key that `other` may.
    pub fn reads_all_of(&self, other: &Self) -> bool {
        let mut parts = other.partial.iter().filter(|it| it.scope == Scope::Read);
        self.scopes.contains(Scope::Read)
            || !other.scopes.contains(Scope::Read)
                && parts.all(|it| self.may(Scope::Read, &it.namespace, &it.prefix))
    }

    /// A caller without credentials, where none are needed: it has every scope.
    pub fn anonymous() -> Self {
        Self::new(Arc::from(ANONYMOUS), Scopes::ALL)
    }

    pub fn is_anonymous(&self) -> bool {
        *self.id == *ANONYMOUS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_scope_is_for_the_keys_it_names_and_no_others() {
        let partial = ["write:shop/cart:", "read:0", "read:shop"]
            .map(|name| PartialScope::named(name).unwrap());
        let identity = Identity {
            partial: Arc::from(partial),
            ..Identity::new(Arc::from("a"), Scopes::default())
        };
        let shop = Namespace::parse(b"shop").unwrap();
        assert!(
            identity.may(Scope::Write, &shop, b"cart:7") && identity.may(Scope::Read, &shop, b"")
        );
        assert!(
            !identity.may(Scope::Write, &shop, b"cart") && !identity.may(Scope::Write, &shop, b"")
        );
        assert!(!identity.may(Scope::Write, &Namespace::DEFAULT, b"cart:7"));
        assert!(identity.may(Scope::Read, &Namespace::DEFAULT, b"any"));
        for wrong in [
            "write",
            "write:",
            "admin:shop",
            "root:shop",
            "write:a b",
            "write:/p",
        ] {
            assert_eq!(PartialScope::named(wrong), None, "{wrong}");
        }
    }
}
