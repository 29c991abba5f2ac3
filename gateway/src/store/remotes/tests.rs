//! Tests of the registry's format, and of the ownership of tiers.

use enfilade_remote::Location;

use super::*;

fn cold(id: u64) -> Remote {
    let location: Location = "s3://bucket/prefix".parse().unwrap();
    Remote::new(RemoteId(id), "COLD", RemoteKind::Tier, location.into())
}

#[test]
fn the_document_format_is_pinned() {
    let golden = concat!(
        r#"{"id":7,"name":"COLD","kind":"tier","endpoint":{"location":{"s3":{"bucket":"bucket","#,
        r#""prefix":"prefix"}},"endpoint":null,"region":null,"ca_pem":null},"#,
        r#""keep_deleted_ms":172800000,"owner":"","removing":false,"marker":0,"#,
        r#""credentials":"none"}"#
    );
    assert_eq!(String::from_utf8(cold(7).encode()).unwrap(), golden);
    assert_eq!(serde_json::from_str::<Remote>(golden).unwrap(), cold(7));
}

#[test]
fn the_settings_of_level_3_are_pinned() {
    let golden = include_str!("../../../golden/level3-remote.txt").trim_end();
    let remote: Remote = serde_json::from_str(golden).unwrap();
    assert!(remote.archives() && remote.options.trusted_checksum().is_some());
    assert_eq!(
        (remote.prices.len(), remote.prices[&Price::Storage]),
        (7, 7)
    );
    assert_eq!(String::from_utf8(remote.encode()).unwrap(), golden);
}

#[test]
fn secrets_open_only_with_the_keyring_and_for_their_remote() {
    let (keyring, mut remote) = (Keyring::ephemeral(), cold(1));
    let keys = Credentials::Keys {
        access_key: "access".to_owned(),
        secret_key: "hunter2".to_owned(),
    };
    remote.set_credentials(&keyring, &keys).unwrap();
    let stored = String::from_utf8(remote.encode()).unwrap();
    assert!(!stored.contains("hunter2") && !stored.contains(&hex::encode("hunter2")));
    assert_eq!(remote.credentials(&keyring), Ok(keys));
    assert!(remote.credentials(&Keyring::ephemeral()).is_err());
    remote.id = RemoteId(2);
    assert!(remote.credentials(&keyring).is_err());
}
