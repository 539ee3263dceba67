//! Reads the names and the expiry of a certificate (RFC 5280, section 4.1).
//!
//! webpki checks whether a certificate is valid. But it tells neither the expiry nor the common name, and it
//! does not read version 1, which an old CA at the end of a chain may have.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;
use x509_cert::der::{Decode, Tag, Tagged};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::name::Name;

/// The names that a client certificate can log in with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CertificateNames {
    /// Only if the subject has exactly one.
    pub common_name: Option<String>,
    /// Subject alternative names, such as a SPIFFE ID.
    pub uris: Vec<String>,
    /// Subject alternative names, in lower case.
    pub dns_names: Vec<String>,
}

impl CertificateNames {
    /// Leaves out names that are empty or have control characters: they end up in logs.
    pub fn of(der: &[u8]) -> Self {
        let Some(certificate) = Certificate::read(der) else {
            return Self::default();
        };
        let mut names = Self {
            common_name: certificate.common_name().and_then(plain),
            ..Self::default()
        };
        for name in certificate.alternative_names() {
            match name {
                GeneralName::UniformResourceIdentifier(uri) => {
                    names.uris.extend(plain(uri.as_str()));
                }
                GeneralName::DnsName(name) => {
                    let name = name.as_str().to_ascii_lowercase();
                    names.dns_names.extend(plain(&name));
                }
                _ => {}
            }
        }
        names
    }
}

fn plain(name: &str) -> Option<String> {
    let is_plain = !name.is_empty() && !name.chars().any(char::is_control);
    is_plain.then(|| name.to_owned())
}

/// `Raw` accepts serial numbers over 20 bytes, as webpki does.
pub(super) struct Certificate(CertificateInner<Raw>);

impl Certificate {
    pub(super) fn read(der: &[u8]) -> Option<Self> {
        CertificateInner::from_der(der).ok().map(Self)
    }

    pub(super) fn subject(&self) -> &Name {
        self.0.tbs_certificate().subject()
    }

    pub(super) fn expires_unix_s(&self) -> i64 {
        let not_after = self.0.tbs_certificate().validity().not_after;
        i64::try_from(not_after.to_unix_duration().as_secs()).unwrap_or(i64::MAX)
    }

    /// The common name of the subject, if it has exactly one and that is text.
    fn common_name(&self) -> Option<&str> {
        let mut names = self.subject().iter().filter(|part| part.oid == COMMON_NAME);
        let name = &names.next().filter(|_| names.next().is_none())?.value;
        let is_text = matches!(
            name.tag(),
            Tag::Utf8String | Tag::NumericString | Tag::PrintableString | Tag::Ia5String
        );
        str::from_utf8(name.value()).ok().filter(|_| is_text)
    }

    fn alternative_names(&self) -> Vec<GeneralName> {
        match self.0.tbs_certificate().get_extension() {
            Ok(Some((_critical, SubjectAltName(names)))) => names,
            Ok(None) | Err(_) => Vec::new(),
        }
    }
}
