//! A server's certificate with its issuers and its key, and the checks that clients will make.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer as _, GeneralName, ParsedExtension, X509Certificate};

use super::pem::{self, Pem};
use super::provider;

/// The texts of a certificate chain and of its private key. It has no `Debug`.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPairPem {
    pub chain: String,
    pub key: String,
}

/// Why a certificate or its key cannot be served at all.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("invalid certificate: {0}")]
    Chain(String),
    #[error("invalid key: {0}")]
    Key(String),
}

/// A certificate that can be served, although clients may refuse it; see [`Self::check`].
pub struct Certificate {
    config: Arc<ServerConfig>,
    chain: Vec<CertificateDer<'static>>,
    /// The parsed fields of each certificate in `chain`.
    links: Vec<Link>,
}

struct Link {
    subject: Name,
    issuer: Name,
    /// The host names and addresses.
    names: Vec<String>,
    /// Whether its extended key usage, if it has one, includes servers.
    is_for_servers: bool,
    /// In Unix seconds.
    not_before: i64,
    not_after: i64,
}

/// The holder of a key.
struct Name {
    text: String,
    key_id: Option<Vec<u8>>,
}

impl Name {
    fn is(&self, other: &Self) -> bool {
        let keys = self.key_id.as_ref().zip(other.key_id.as_ref());
        self.text == other.text && keys.is_none_or(|(ours, theirs)| ours == theirs)
    }
}

impl Link {
    fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) = X509Certificate::from_der(der).map_err(|error| error.to_string())?;
        let name = |text| Name { text, key_id: None };
        let mut link = Self {
            subject: name(parsed.subject().to_string()),
            issuer: name(parsed.issuer().to_string()),
            names: Vec::new(),
            is_for_servers: true,
            not_before: parsed.validity().not_before.timestamp(),
            not_after: parsed.validity().not_after.timestamp(),
        };
        for extension in parsed.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::SubjectKeyIdentifier(id) => {
                    link.subject.key_id = Some(id.0.to_vec());
                }
                ParsedExtension::AuthorityKeyIdentifier(id) => {
                    link.issuer.key_id = id.key_identifier.as_ref().map(|id| id.0.to_vec());
                }
                ParsedExtension::SubjectAlternativeName(all) => {
                    link.names = all.general_names.iter().filter_map(host).collect();
                }
                ParsedExtension::ExtendedKeyUsage(usage) => link.is_for_servers = usage.server_auth,
                _ => {}
            }
        }
        Ok(link)
    }

    fn is_root(&self) -> bool {
        self.issuer.is(&self.subject)
    }
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.ok().map(|address| address.to_string())
        }
        _ => None,
    }
}

impl Certificate {
    /// # Errors
    /// When a text is malformed, or the key does not match the certificate.
    pub fn parse(pair: &KeyPairPem) -> Result<Self, Unusable> {
        let chain = Pem::new(pair.chain.as_bytes()).chain();
        let chain = chain.map_err(Unusable::Chain)?;
        let links: Result<_, _> = chain.iter().map(|der| Link::parse(der)).collect();
        let links = links.map_err(Unusable::Chain)?;
        let key = Pem::new(pair.key.as_bytes()).key().map_err(Unusable::Key)?;
        let provider = provider();
        let certified = CertifiedKey::from_der(chain.clone(), key, &provider);
        let certified = certified.map_err(|error| {
            let cause = match error {
                rustls::Error::InconsistentKeys(_) => {
                    "the key does not belong to the first certificate of the chain"
                }
                _ => "expected an RSA key of at least 2048 bits, or an ECDSA or Ed25519 key",
            };
            Unusable::Key(cause.to_owned())
        })?;
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| Unusable::Key(error.to_string()))?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        // As on AWS. HTTP/2 would put all transfers of a client into one flow-control window.
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.ignore_client_order = true;
        Ok(Self {
            config: Arc::new(config),
            chain,
            links,
        })
    }

    /// The configuration for a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// The certificates, without the key or any other text of their file.
    pub fn chain_pem(&self) -> String {
        pem::encode(&self.chain)
    }

    /// Its host names and addresses.
    pub fn names(&self) -> &[String] {
        &self.links[0].names
    }

    /// Whether it is valid for a host name or an address.
    pub fn covers(&self, name: &str) -> bool {
        let parsed = ParsedCertificate::try_from(&self.chain[0]).ok();
        let both = parsed.zip(ServerName::try_from(name).ok());
        both.is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
    }

    /// The certificate and its issuers in the file, as far as they follow from each other. Clients
    /// accept any order, and ignore the rest.
    fn path(&self) -> Vec<&Link> {
        let mut path = vec![&self.links[0]];
        while let Some(last) = path.last().filter(|last| !last.is_root())
            && path.len() < self.links.len()
        {
            let issuers = self.links.iter().filter(|it| it.subject.is(&last.issuer));
            match issuers.max_by_key(|it| it.not_after) {
                Some(issuer) => path.push(issuer),
                None => break,
            }
        }
        path
    }

    fn top(&self) -> &Link {
        self.path().pop().expect("a path has its certificate")
    }

    /// The Unix time at which it or one of its issuers expires.
    pub fn expiry(&self) -> Duration {
        let first = self.path().iter().map(|link| link.not_after).min();
        Duration::from_secs(first.unwrap_or_default().try_into().unwrap_or_default())
    }

    /// Checks its names, its usage, its dates and its issuers at the Unix time `now`.
    ///
    /// # Errors
    /// The cause for which clients refuse it.
    pub fn check(&self, now: Duration) -> Result<(), String> {
        if self.names().is_empty() {
            return Err("it names no host: issue it with a subjectAltName".to_owned());
        }
        if !self.links[0].is_for_servers {
            return Err("it is not for servers: issue it with the usage serverAuth".to_owned());
        }
        let (path, now) = (self.path(), now.as_secs().cast_signed());
        for (index, link) in path.iter().enumerate() {
            let what = match index {
                0 => "it".to_owned(),
                _ => format!("its issuer {:?}", link.subject.text),
            };
            if now < link.not_before {
                return Err(format!(
                    "{what} is valid only from {}",
                    date(link.not_before)
                ));
            }
            if now > link.not_after {
                return Err(format!("{what} expired on {}", date(link.not_after)));
            }
        }
        let leaf = path[0];
        if path.len() == 1 && self.links.len() > 1 && !leaf.is_root() {
            return Err(format!(
                "none of the certificates after it is that of its issuer {:?}",
                leaf.issuer.text
            ));
        }
        Ok(())
    }

    /// The issuer at which the chain ends, unless that is a root in the chain or of this system.
    /// It is then a private root, or an intermediate that is missing.
    pub fn unknown_issuer(&self) -> Option<&str> {
        let top = self.top();
        let is_issuer = |der: &CertificateDer<'_>| {
            Link::parse(der).is_ok_and(|root| root.subject.is(&top.issuer))
        };
        let is_known =
            top.is_root() || (rustls_native_certs::load_native_certs().certs.iter()).any(is_issuer);
        (!is_known).then_some(&top.issuer.text)
    }

    /// Like [`Self::check`], for a replacement of `previous`, which shows what clients rely on.
    ///
    /// # Errors
    /// Also when it lacks an intermediate.
    pub fn check_as_successor(&self, previous: &Self, now: Duration) -> Result<(), String> {
        self.check(now)?;
        let (top, path) = (self.top(), previous.path());
        let is_intermediate = |link: &&Link| !link.is_root() && link.subject.is(&top.issuer);
        let was_public = !previous.top().is_root() && previous.unknown_issuer().is_none();
        let is_cut = path.iter().any(is_intermediate)
            || (was_public && self.links.len() == 1 && self.unknown_issuer().is_some());
        match is_cut {
            true => Err(format!(
                "it lacks its issuer {:?}; append that",
                top.issuer.text
            )),
            false => Ok(()),
        }
    }
}

/// The Unix time at which the first certificate in a PEM text expires.
pub fn expiry_of(chain: &str) -> Option<Duration> {
    let first = Pem::new(chain.as_bytes()).certificates().ok()?.remove(0);
    let seconds = Link::parse(&first).ok()?.not_after.try_into().ok()?;
    Some(Duration::from_secs(seconds))
}

fn date(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    format!(
        "{} at {:02}:{:02} UTC",
        time.date(),
        time.hour(),
        time.minute()
    )
}

impl fmt::Debug for Certificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Certificate({:?})", self.names())
    }
}
