//! The certificates for clients: their choice, their renewal and their checks.

use rcgen::{DistinguishedName, DnType};
use time::OffsetDateTime;

use super::*;
use crate::tls::certificate::{Certificate, KeyPairPem};
use crate::tls::client_authority::{ClientAuthority, RENEWAL_AGE};
use crate::tls::peer::now;
use crate::tls::server::{CLUSTER_NAME, ClusterCertificates, ServerTls};

const DAY: Duration = Duration::from_hours(24);

/// A certificate that can issue others.
struct Made {
    pair: KeyPairPem,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate that is valid during these days from today. With a dot, the name is a host's.
fn make(name: &str, by: Option<&Made>, days: std::ops::Range<i64>) -> Made {
    let key = KeyPair::generate().unwrap();
    let hosts = Vec::from_iter(name.contains('.').then(|| name.to_owned()));
    let mut params = CertificateParams::new(hosts.clone()).unwrap();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    if hosts.is_empty() {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    }
    params.use_authority_key_identifier_extension = by.is_some();
    let day = |offset| OffsetDateTime::UNIX_EPOCH + now() + time::Duration::days(offset);
    (params.not_before, params.not_after) = (day(days.start), day(days.end));
    let certificate = match by {
        Some(by) => params.signed_by(&key, &by.issuer),
        None => params.self_signed(&key),
    };
    Made {
        pair: KeyPairPem {
            chain: certificate.unwrap().pem(),
            key: key.serialize_pem(),
        },
        issuer: Issuer::new(params, key),
    }
}

fn chain(all: &[&Made]) -> KeyPairPem {
    KeyPairPem {
        chain: all.iter().map(|it| it.pair.chain.as_str()).collect(),
        key: all[0].pair.key.clone(),
    }
}

async fn accepts(trusted: &str, config: Option<Arc<ServerConfig>>, name: &str) -> bool {
    connects(
        client::config_from_pem(trusted).unwrap(),
        config.unwrap(),
        name,
    )
    .await
}

fn issuing(authorities: &[(Duration, &KeyPairPem)]) -> ClusterCertificates {
    let open = |(from, it): &(_, &KeyPairPem)| (*from, ClientAuthority::open(&it.key).unwrap());
    ClusterCertificates {
        authorities: authorities.iter().map(open).collect(),
        names: ["jbof1", "s3.test", "*.s3.test"].map(str::to_owned).into(),
        ..ClusterCertificates::default()
    }
}

#[tokio::test]
async fn each_name_gets_a_certificate_that_covers_it() {
    let (authority, server) = (
        ClientAuthority::generate(now()).unwrap(),
        ServerTls::default(),
    );
    assert!(server.config(None, None).is_none());
    let root = make("root", None, -1..9);
    let operators = Certificate::parse(&make("s3.test", Some(&root), -1..9).pair).unwrap();
    server.set(ClusterCertificates {
        shared: Some(Arc::new(operators)),
        ..issuing(&[(Duration::ZERO, &authority)])
    });
    let named = |name| server.config(Some(name), None);
    assert!(accepts(&root.pair.chain, named("s3.test"), "s3.test").await);
    for name in ["jbof1", "bucket.s3.test", CLUSTER_NAME] {
        assert!(accepts(&authority.chain, named(name), name).await, "{name}");
    }
    assert!(!accepts(&authority.chain, named("bank.test"), "bank.test").await);
    for address in ["192.0.2.1", "2001:db8::1"] {
        let config = server.config(None, address.parse().ok());
        assert!(accepts(&authority.chain, config, address).await);
    }
}

#[tokio::test]
async fn a_certificate_is_renewed_by_age_and_at_the_end_of_an_overlap() {
    let [old, new] = [(); 2].map(|()| ClientAuthority::generate(now()).unwrap());
    let (server, start) = (ServerTls::default(), now() - RENEWAL_AGE * 4);
    server.set(issuing(&[(Duration::ZERO, &old), (now() + DAY, &new)]));
    let at = |time| server.config_at(Some("jbof1"), None, time);
    let first = at(start).unwrap();
    assert!(Arc::ptr_eq(&first, &at(start + DAY).unwrap()));
    assert!(!accepts(&old.chain, Some(first), "jbof1").await);
    assert!(accepts(&old.chain, at(now()), "jbof1").await);
    assert!(!accepts(&new.chain, at(now()), "jbof1").await);
    assert!(accepts(&new.chain, at(now() + DAY * 2), "jbof1").await);
    assert!(!accepts(&old.chain, at(now() + DAY * 2), "jbof1").await);
}

#[test]
fn a_file_that_clients_would_refuse_never_replaces_a_good_one() {
    let root = make("root", None, -99..99);
    let [middle, namesake] = [(); 2].map(|()| make("middle", Some(&root), -99..50));
    let lapsed = make("lapsed", Some(&root), -99..-1);
    let leaf = |by, days| make("s3.test", Some(by), days);
    let file = tempfile::NamedTempFile::new().unwrap();
    let write = |pair: KeyPairPem| std::fs::write(&file, pair.chain + &pair.key).unwrap();
    write(chain(&[&leaf(&middle, -1..90), &middle]));
    let files = CertificateFiles::load(file.path(), file.path()).unwrap();
    let good = files.certificate();
    assert_eq!(
        (good.expiry() + DAY / 2 - now()).as_secs() / DAY.as_secs(),
        50
    );
    for (bad, cause) in [
        (chain(&[&leaf(&middle, -9..-1), &middle]), "it expired on"),
        (chain(&[&leaf(&middle, 1..9), &middle]), "valid only from"),
        (chain(&[&leaf(&lapsed, -1..9), &lapsed]), "lapsed\" expired"),
        (chain(&[&leaf(&middle, -1..9)]), "lacks its issuer"),
        (chain(&[&leaf(&middle, -1..9), &namesake]), "none of the"),
        (chain(&[&make("host", Some(&middle), -1..9)]), "no host"),
    ] {
        write(bad);
        let error = files.reload().unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        assert_eq!(files.refusal(), Some(error));
        assert!(Arc::ptr_eq(&good, &files.certificate()));
    }
    write(chain(&[&leaf(&middle, -1..9), &root, &middle]));
    assert_eq!((files.reload(), files.refusal()), (Ok(true), None));
    assert_eq!(files.certificate().unknown_issuer(), None);
    assert_eq!(good.unknown_issuer(), Some("CN=root"));
}

#[test]
fn files_that_were_joined_without_a_newline_keep_every_block() {
    let root = make("root", None, -1..9);
    let leaf = make("s3.test", Some(&root), -1..9);
    let whole = chain(&[&leaf, &root]).chain;
    for seam in ["", " ", "\u{feff}", "\r", "subject=CN=root\n"] {
        let blocks = [&leaf.pair.key, &leaf.pair.chain, &root.pair.chain];
        let text = blocks.map(|block| block.trim_end()).join(seam);
        let (chain, key) = (text.clone(), text);
        let parsed = Certificate::parse(&KeyPairPem { chain, key }).unwrap();
        assert_eq!(parsed.chain_pem(), whole, "{seam:?}");
    }
}

#[test]
fn a_certificate_with_usages_must_be_for_servers() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    for (usages, is_valid) in [
        (vec![], true),
        (vec![ClientAuth, ServerAuth], true),
        (vec![ClientAuth], false),
    ] {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["s3.test".to_owned()]).unwrap();
        params.extended_key_usages = usages;
        let pair = KeyPairPem {
            chain: params.self_signed(&key).unwrap().pem(),
            key: key.serialize_pem(),
        };
        let checked = Certificate::parse(&pair).unwrap().check(now());
        assert_eq!(checked.is_ok(), is_valid, "{checked:?}");
    }
}
