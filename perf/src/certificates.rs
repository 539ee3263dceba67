//! Makes authorities and certificates, and blocking TLS clients and servers that use them.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};

/// Signs certificates.
pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate, perhaps with others of its chain behind it, and its private key.
#[derive(Clone)]
pub struct Identity {
    pub cert: String,
    pub key: String,
}

impl Identity {
    /// The same with as many more certificates behind it, which nobody needs.
    pub fn with_more(mut self, count: usize) -> Self {
        let more = Authority::new("one more").pem();
        self.cert.push_str(&more.repeat(count));
        self
    }

    /// The certificate as it is sent.
    pub fn der(&self) -> CertificateDer<'static> {
        CertificateDer::from_pem_slice(self.cert.as_bytes()).unwrap()
    }
}

impl Authority {
    /// A new one.
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::new([]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let key = KeyPair::generate().unwrap();
        Self(CertifiedIssuer::self_signed(params, key).unwrap())
    }

    /// Its own certificate.
    pub fn pem(&self) -> String {
        self.0.pem()
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        roots
    }

    /// A blocking server on this machine. If it is `mutual`, clients must show one of our certificates.
    pub fn server_config(&self, mutual: bool) -> ServerConfig {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let roots = self.roots().into();
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider.clone());
        let clients = match mutual {
            true => clients.build().unwrap(),
            false => WebPkiClientVerifier::no_client_auth(),
        };
        let own = self.server(&["127.0.0.1", "localhost"]);
        let key = PrivateKeyDer::from_pem_slice(own.key.as_bytes()).unwrap();
        ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![own.der()], key)
            .unwrap()
    }

    /// A server that answers to these names and addresses.
    pub fn server(&self, names: &[&str]) -> Identity {
        self.sign("a server", names, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        })
    }

    /// A client with this common name.
    pub fn client(&self, common_name: &str) -> Identity {
        self.sign(common_name, &[], |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        })
    }

    /// A node that answers to these names and addresses and connects to others.
    pub fn node(&self, names: &[&str]) -> Identity {
        self.sign("a node", names, |params| {
            params.extended_key_usages = vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ];
        })
    }

    /// A client whose certificate expires when this day begins.
    pub fn client_until(&self, common_name: &str, (year, month, day): (i32, u8, u8)) -> Identity {
        self.sign(common_name, &[], |params| {
            params.not_after = date_time_ymd(year, month, day);
        })
    }

    /// Any other certificate.
    pub fn sign(
        &self,
        common_name: &str,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Identity {
        let names: Vec<String> = names.iter().map(|&name| name.to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params
            .distinguished_name
            .push(DnType::CommonName, common_name);
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        Identity {
            cert: params.signed_by(&key, &self.0).unwrap().pem(),
            key: key.serialize_pem(),
        }
    }
}

/// A blocking client that trusts `authority`, shows `identity` and speaks one version.
/// It resumes sessions when it is used again.
pub fn client_config(
    authority: &Authority,
    identity: Option<&Identity>,
    version: &'static SupportedProtocolVersion,
) -> Arc<ClientConfig> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(authority.roots());
    let mut config = match identity {
        None => builder.with_no_client_auth(),
        Some(identity) => {
            let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).unwrap();
            let chain = CertificateDer::pem_slice_iter(identity.cert.as_bytes());
            let chain = chain.collect::<Result<_, _>>().unwrap();
            builder.with_client_auth_cert(chain, key).unwrap()
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    config.resumption = Resumption::in_memory_sessions(16);
    Arc::new(config)
}
