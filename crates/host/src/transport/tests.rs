//! One process's view of changes, with a restart after every phase.

use std::os::unix::fs::PermissionsExt as _;

use enfilade_meta::env::Env;

use super::policy::{PasswordChange, Phase};
use super::*;

fn token(seed: u64) -> Token {
    Token {
        cluster: Token::generate(&Env::seeded(0)).cluster,
        ..Token::generate(&Env::seeded(seed))
    }
}

fn start(folder: &Path, configured: &Token) -> Transport {
    Transport::open(folder, Configured::sample(configured.clone())).unwrap()
}

fn rotation(policy: Policy, from: &Token, to: &Token, keyring: &Keyring) -> Policy {
    let credentials = (&*from.credential, &*to.credential);
    policy.rotate(credentials, keyring, false).unwrap()
}

/// Applies every phase of the change in `policy`.
fn finish(transport: &Transport, mut policy: Policy, keyring: &Keyring) -> Policy {
    while policy.phase.is_some() {
        transport.apply(&policy, keyring).unwrap();
        policy = policy.advance();
    }
    policy
}

#[test]
fn every_phase_of_a_rotation_survives_a_restart() {
    let (folder, keyring) = (tempfile::tempdir().unwrap(), Keyring::ephemeral());
    let (old, new) = (token(1), token(2));
    let mut policy = rotation(Policy::default(), &old, &new, &keyring);
    let stored = serde_json::to_string(&policy).unwrap();
    assert!(!stored.contains(&old.credential) && !stored.contains(&new.credential));
    for (sent, accepts_old) in [(&old, true), (&new, true), (&new, false), (&new, false)] {
        let running = start(folder.path(), &old);
        running.apply(&policy, &keyring).unwrap();
        for transport in [running, start(folder.path(), &old)] {
            assert_eq!(transport.token(), *sent);
            assert_eq!(transport.admits(&old.text(), false), accepts_old);
            assert!(transport.admits(&new.text(), false));
        }
        policy = policy.advance();
    }
    assert_eq!(policy.rotation.unwrap().sealed, None);
    let file = folder.path().join("transport.json").metadata().unwrap();
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
}

#[test]
fn only_an_unseen_configured_token_replaces_the_saved_one() {
    let (folder, keyring) = (tempfile::tempdir().unwrap(), Keyring::ephemeral());
    let [first, second, third, unseen] = [1, 2, 3, 4].map(token);
    let transport = start(folder.path(), &first);
    let policy = rotation(Policy::default(), &first, &second, &keyring);
    let policy = finish(&transport, policy, &keyring);
    let policy = rotation(policy, &second, &third, &keyring);
    finish(&transport, policy.clone(), &keyring);
    for configured in [&first, &second, &third] {
        assert_eq!(current_token(folder.path(), configured).unwrap(), third);
    }
    // A copy of a cluster has a token of its own, and ignores the rotation of its original.
    let copy = start(folder.path(), &unseen);
    finish(&copy, policy, &keyring);
    assert_eq!(copy.token(), unseen);
    assert!(!copy.admits(&third.text(), true));
}

#[test]
fn a_restored_policy_brings_back_neither_plaintext_nor_an_old_token() {
    let (old, new, keyring) = (token(1), token(2), Keyring::ephemeral());
    let transport = Transport::ephemeral(old.clone());
    let backup = rotation(Policy::default(), &old, &new, &keyring);
    let policy = finish(&transport, backup.clone(), &keyring);
    finish(
        &transport,
        policy.switch_tls(true, false).unwrap(),
        &keyring,
    );
    transport.apply(&backup, &keyring).unwrap();
    assert_eq!(transport.tls().mode(), Mode::Required);
    assert!(transport.admits(&new.text(), true));
    assert!(!transport.admits(&new.text(), false) && !transport.admits(&old.text(), true));
}

#[test]
fn a_process_tries_tls_until_it_knows_that_tls_is_off() {
    let (folder, keyring) = (tempfile::tempdir().unwrap(), Keyring::default());
    let mode_at_start = || start(folder.path(), &token(1)).tls().mode();
    assert_eq!(mode_at_start(), Mode::Unknown);
    let transport = start(folder.path(), &token(1));
    let policy = Policy::default().switch_tls(true, false).unwrap();
    let policy = finish(&transport, policy, &keyring);
    assert_eq!(mode_at_start(), Mode::Required);
    finish(
        &transport,
        policy.switch_tls(false, false).unwrap(),
        &keyring,
    );
    assert_eq!(transport.tls().mode(), Mode::Off);
    assert_eq!(mode_at_start(), Mode::Unknown);
}

#[test]
fn a_process_without_the_key_changes_nothing() {
    let (old, new) = (token(1), token(2));
    let policy = rotation(Policy::default(), &old, &new, &Keyring::ephemeral());
    let transport = Transport::ephemeral(old.clone());
    assert!(transport.apply(&policy, &Keyring::default()).is_err());
    assert!(transport.admits(&old.text(), false) && !transport.admits(&new.text(), false));
}

#[test]
fn a_change_is_resumed_and_only_force_skips_an_enclosure() {
    let policy = Policy::default().switch_tls(true, false).unwrap();
    let error = policy.clone().switch_tls(false, false).unwrap_err();
    assert!(error.to_string().contains("cluster tls enable"), "{error}");
    let skips = |policy: &Policy, name: &str| {
        let edits = policy.clone().skip(vec![name.to_owned()]).unwrap();
        !edits.is_empty()
    };
    assert!(skips(&policy, "gateway 1f") && !skips(&policy, "enclosure 2"));
    let forced = policy.clone().switch_tls(true, true).unwrap();
    assert_eq!(forced.step, policy.step);
    assert_eq!(forced.phase, Some(Phase::ConnectWithTls));
    assert!(skips(&forced, "enclosure 2"));
}

#[test]
fn a_new_process_keeps_tls_until_the_cluster_has_a_policy() {
    let (transport, keyring) = (Transport::ephemeral(token(1)), Keyring::default());
    transport.apply(&Policy::default(), &keyring).unwrap();
    assert_eq!(transport.tls().mode(), Mode::Unknown);
    let founder = Transport::ephemeral(token(1));
    founder.found(Mode::Required).unwrap();
    let first = Policy::default().supersede(&founder.saved());
    transport.apply(&first, &keyring).unwrap();
    assert_eq!(transport.tls().mode(), Mode::Required);
    let password = founder.password(&first.password.unwrap().id).unwrap();
    assert_eq!(password.credentials, founder.root_credentials());
}

fn started_with(folder: &Path, password: &str, is_embedded: bool) -> Transport {
    let configured = Configured {
        root: RootCredentials::new("root".to_owned(), password.to_owned()).unwrap(),
        is_embedded,
        ..Configured::sample(token(1))
    };
    Transport::open(folder, configured).unwrap()
}

fn accepted(transport: &Transport) -> [bool; 2] {
    let root = transport.root().credential();
    ["old-secret", "new-secret"].map(|secret| root.has_secret(|it| it == secret))
}

#[test]
fn a_password_is_accepted_only_as_the_policy_says_and_survives_restarts() {
    let (folder, keyring) = (tempfile::tempdir().unwrap(), Keyring::default());
    let start = || started_with(folder.path(), "old-secret", false);
    let (id, origin) = (random_id(), None);
    let credentials = RootCredentials::new("root".to_owned(), "new-secret".to_owned()).unwrap();
    let change = PasswordChange {
        id: id.clone(),
        origin,
    };
    let first = Policy::default().set_password(change, false).unwrap();
    assert!(start().apply(&first, &keyring).is_err());
    start().offer(NamedPassword { id, credentials }).unwrap();
    assert_eq!(accepted(&start()), [true, false]);
    let mut policy = first.clone();
    for expected in [[true, true], [false, true], [false, true]] {
        let running = start();
        running.apply(&policy, &keyring).unwrap();
        assert_eq!([accepted(&running), accepted(&start())], [expected; 2]);
        policy = policy.advance();
    }
    // Neither a restored backup nor a node's file brings the old one back.
    start().apply(&first, &keyring).unwrap();
    let file = RootCredentials::from_file(&folder.path().join(CREDENTIALS_FILE)).unwrap();
    let edited = started_with(folder.path(), "third-secret", false);
    assert_eq!(
        (accepted(&edited), file),
        ([false, true], Some(edited.root_credentials()))
    );
    for (configured, used) in [
        ("old-secret", "new-secret"),
        ("third-secret", "third-secret"),
    ] {
        let embedded = started_with(folder.path(), configured, true);
        assert_eq!(embedded.root_credentials().password, used);
    }
}
