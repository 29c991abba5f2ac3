//! One process's view of the cluster's settings.

use enfilade_crypto::DataKey;
use enfilade_crypto::tls::certificate::KeyPairPem;

use super::*;

const DAY: Duration = Duration::from_hours(24);
const CLUSTER: ClusterId = ClusterId::new(1);

fn open(folder: &Path, has_run: bool, overrides: Overrides) -> Security {
    Security::open(
        (Some(folder), has_run),
        CLUSTER,
        overrides,
        &Registry::new(),
    )
    .unwrap()
}

fn hold(security: &Security, key: &DataKey) {
    let keyring = security.kms.keyring();
    keyring.set_active(Some(keyring.insert(key.clone())));
}

fn with_authority(keyring: &Keyring) -> SecuritySettings {
    let mut settings = SecuritySettings::default();
    settings
        .replace_authority(keyring, now(), Duration::ZERO)
        .unwrap();
    settings
}

#[tokio::test(start_paused = true)]
async fn only_a_process_of_an_earlier_release_starts_open() {
    let folder = tempfile::tempdir().unwrap();
    let is_open = |has_run| {
        open(folder.path(), has_run, Overrides::default())
            .ingress
            .rules()
            .is_open
    };
    assert!(is_open(true) && !is_open(false));
    SecuritySettings::default()
        .save(folder.path(), CLUSTER)
        .unwrap();
    assert!(!is_open(true));
    SecuritySettings::upgraded()
        .save(folder.path(), ClusterId::new(2))
        .unwrap();
    assert!(!is_open(false));
}

#[tokio::test(start_paused = true)]
async fn a_restart_needs_no_quorum_and_a_restore_undoes_no_change() {
    let (folder, key) = (tempfile::tempdir().unwrap(), DataKey::generate());
    let first = open(folder.path(), false, Overrides::default());
    hold(&first, &key);
    let closed = SecuritySettings {
        step: 2,
        ..with_authority(first.kms.keyring())
    };
    first.apply(closed.clone(), true);
    let file = std::fs::read_to_string(folder.path().join("security.json")).unwrap();
    assert!(!file.contains("PRIVATE"), "{file}");

    let restarted = open(folder.path(), true, Overrides::default());
    assert!(!restarted.ingress.tls().is_available());
    assert_eq!(restarted.concerns(now())[0].0, Concern::Unapplied);
    hold(&restarted, &key);
    restarted.unseal();
    assert!(restarted.ingress.tls().is_available());
    assert_eq!(restarted.concerns(now()), []);
    let at_the_end = restarted.concerns(now() + DAY * (20 * 365 - 100));
    assert_eq!(at_the_end[0].0, Concern::CertificateExpiring);

    assert_eq!(restarted.reconcile(SecuritySettings::upgraded()), closed);
    let newer = SecuritySettings {
        step: 3,
        ..SecuritySettings::default()
    };
    assert_eq!(restarted.reconcile(newer).authorities, closed.authorities);
}

#[test]
fn clients_need_both_authorities_during_an_overlap_and_a_repetition_keeps_the_new_one() {
    let (keyring, start) = (Keyring::ephemeral(), now());
    let mut settings = with_authority(&keyring);
    let old = settings.trusted_pem(start);
    settings
        .replace_authority(&keyring, start, DAY * 30)
        .unwrap();
    let new = settings.trusted_pem(start + DAY * 31);
    assert!(!new.contains(&old));
    assert_eq!(settings.trusted_pem(start + DAY * 29), old.clone() + &new);
    settings.replace_authority(&keyring, start, DAY).unwrap();
    assert_eq!(settings.trusted_pem(start), old + &new);
    assert_eq!(settings.trusted_pem(start + DAY * 2), new);
    settings
        .replace_authority(&keyring, start, Duration::ZERO)
        .unwrap();
    assert_eq!(settings.trusted_pem(start), new);
    settings
        .replace_authority(&keyring, start, Duration::ZERO)
        .unwrap();
    assert_ne!(settings.trusted_pem(start), new);
}

#[test]
fn an_override_applies_and_is_named_if_it_differs() {
    let mut cluster = SecuritySettings {
        domain: Some("S3.test:9000".to_owned()),
        ..SecuritySettings::default()
    };
    let mut overrides = Overrides {
        trusted_proxies: vec!["10.0.0.8".parse().unwrap()],
        hosts: ["[fd00::1]:9001", "0.0.0.0:9001", "jbof1", ""]
            .map(str::to_owned)
            .into(),
        ..Overrides::default()
    };
    assert_eq!(
        overrides.rules(&cluster).trusted_proxies,
        overrides.trusted_proxies
    );
    assert_eq!(
        Vec::from_iter(overrides.names(&cluster)).join(" "),
        "*.s3.test 127.0.0.1 ::1 fd00::1 jbof1 localhost s3.test"
    );
    assert!(overrides.conflicts(&cluster)[0].contains("`trusted_proxies`"));
    cluster
        .trusted_proxies
        .clone_from(&overrides.trusted_proxies);
    assert_eq!(overrides.conflicts(&cluster), [""; 0]);
    (overrides.is_embedded, overrides.domain) = (true, Some("other.test".to_owned()));
    cluster.trusted_proxies.clear();
    assert_eq!(overrides.conflicts(&cluster).len(), 1);
}

#[test]
fn the_stored_form_stays_readable() {
    let keyring = Keyring::ephemeral();
    let (chain, key) = ("CHAIN".to_owned(), "KEY".to_owned());
    let pair = StoredPair::seal(&keyring, KeyPairPem { chain, key }).unwrap();
    assert_eq!(pair.open(&keyring).unwrap().key, "KEY");
    let text = r#"{"step":3,"is_open":false,"plaintext_from":["10.0.0.0/8"],
        "trusted_proxies":["10.0.0.8/32"],"domain":"s3.test","names":["a.test"],"audit":true,
        "vault":{"config":{"address":"https://v:8200"},"ca_pem":"","token":"01"},
        "certificate":{"chain":"C","key":"02"},
        "authorities":[{"pair":{"chain":"A","key":"03"},"from_seconds":0}]}"#;
    let settings: SecuritySettings = serde_json::from_str(text).unwrap();
    let compact: String = text.split_whitespace().collect();
    assert_eq!(serde_json::to_string(&settings).unwrap(), compact);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_requires_tls_serves_no_plaintext_even_while_its_cluster_is_open() {
    let folder = tempfile::tempdir().unwrap();
    for requires_tls in [false, true] {
        let overrides = Overrides {
            requires_tls,
            ..Overrides::default()
        };
        let rules = open(folder.path(), true, overrides).ingress.rules();
        assert!(rules.is_open && rules.is_s3_https_only == requires_tls);
    }
}
