//! The table of announcements, and the list of processes.

use enfilade_placement::EnclosureState;

use super::announcements::{CAPACITY, LIFETIME};
use super::*;

const NOW: Duration = Duration::from_secs(1);

fn announcement(address: &str, role: ProcessRole) -> Announcement {
    Announcement {
        address: address.to_owned(),
        role,
        https: Https::Optional,
        time_ms: 100,
        stopped: false,
    }
}

fn gateway(address: &str) -> AgedAnnouncement {
    AgedAnnouncement::fresh(announcement(address, ProcessRole::Gateway))
}

fn topology(enclosures: &[(&str, EnclosureState)]) -> Topology {
    let mut topology = Topology::default();
    for (number, (address, state)) in (1..).zip(enclosures) {
        let enclosure = Enclosure {
            id: EnclosureId::new(number),
            chain: ChainId::new(1),
            position: number,
            state: *state,
            shard_address: "shards:1".to_owned(),
            meta_address: String::new(),
            admin_address: (*address).to_owned(),
        };
        topology.enclosures.insert(enclosure.id, enclosure);
    }
    topology
}

fn summary(entries: &[Entry]) -> Vec<(&str, Option<u32>)> {
    let number = |entry: &Entry| entry.enclosure.map(|(id, _)| id.get());
    let entries = entries.iter();
    entries.map(|one| (&*one.address, number(one))).collect()
}

#[test]
fn an_announcement_expires_although_copies_of_it_circulate() {
    let (mut first, mut second) = (Announcements::default(), Announcements::default());
    first.insert(gateway("a:1"), NOW).unwrap();
    let later = NOW + LIFETIME / 2;
    let copy = first.current(later).remove(0);
    second.insert(copy, later).unwrap();
    first.insert(gateway("a:1"), later).unwrap();
    for table in [&mut first, &mut second] {
        assert_eq!(table.current(LIFETIME).len(), 1);
        assert_eq!(table.current(NOW + LIFETIME), []);
    }
}

#[test]
fn only_a_later_announcement_revives_a_stopped_process() {
    let mut table = Announcements::default();
    for (time_ms, stopped, expected) in [
        (100, false, false),
        (100, true, true),
        (100, false, true),
        (99, false, true),
        (101, false, false),
    ] {
        let mut aged = gateway("a:1");
        (aged.announcement.time_ms, aged.announcement.stopped) = (time_ms, stopped);
        table.insert(aged, NOW).unwrap();
        assert_eq!(table.current(NOW)[0].announcement.stopped, expected);
    }
}

#[test]
fn a_full_table_refuses_new_addresses_until_old_ones_expire() {
    let mut table = Announcements::default();
    for port in 1..=CAPACITY {
        table.insert(gateway(&format!("a:{port}")), NOW).unwrap();
    }
    let refused = table.insert(gateway("b:1"), NOW);
    assert_eq!(refused, Err(AnnouncementError::Full));
    let mut renewed = gateway("a:1");
    renewed.announcement.time_ms += 1;
    table.insert(renewed, NOW * 2).unwrap();
    table.insert(gateway("b:1"), NOW + LIFETIME).unwrap();
    assert_eq!(table.current(NOW + LIFETIME).len(), 2);
}

#[test]
fn an_address_is_a_host_and_a_port() {
    let mut table = Announcements::default();
    for address in ["10.0.0.1:9001", "[::1]:9001", "gateway-1.example:1"] {
        assert_eq!(table.insert(gateway(address), NOW), Ok(()), "{address}");
    }
    let long = format!("{}:1", "a".repeat(300));
    for address in ["", "a", ":1", "a:65536", "a:1/b", "u@a:1", "a b:1", &long] {
        let refused = table.insert(gateway(address), NOW);
        assert_eq!(refused, Err(AnnouncementError::Address), "{address}");
    }
}

#[test]
fn failed_enclosures_are_listed_but_removed_ones_and_stopped_gateways_are_not() {
    let topology = topology(&[
        ("c:1", EnclosureState::Up),
        ("b:1", EnclosureState::Down),
        ("a:1", EnclosureState::Out),
        ("", EnclosureState::Up),
    ]);
    let stopped = Announcement {
        stopped: true,
        ..announcement("stopped:1", ProcessRole::Gateway)
    };
    let announced = [
        announcement("c:1", ProcessRole::Enclosure),
        announcement("removed:1", ProcessRole::Enclosure),
        announcement("gateway:1", ProcessRole::Gateway),
        stopped,
    ];
    let entries = entries(&topology, announced);
    let expected = [
        ("c:1", Some(1)),
        ("b:1", Some(2)),
        ("a:1", Some(3)),
        ("gateway:1", None),
    ];
    assert_eq!(summary(&entries), expected);
    assert_eq!(entries[0].https, Some(Https::Optional));
    assert_eq!(entries[1].https, None);
}

#[test]
fn a_shared_address_is_listed_once_for_the_enclosure_that_is_up() {
    let (up, out) = (EnclosureState::Up, EnclosureState::Out);
    let topology = topology(&[("a:1", out), ("a:1", up), ("a:1", out)]);
    let entries = entries(&topology, [announcement("a:1", ProcessRole::Gateway)]);
    assert_eq!(summary(&entries), [("a:1", Some(2))]);
}

#[test]
fn a_gateway_returns_after_its_clock_was_set_back_but_not_by_an_overtaken_announcement() {
    let running = announcement("a:1", ProcessRole::Gateway);
    let stopped = Announcement {
        time_ms: 900_000,
        stopped: true,
        ..running.clone()
    };
    let mut table = Announcements::default();
    table.renew(stopped.clone(), NOW).unwrap();
    table.renew(running.clone(), NOW * 2).unwrap();
    assert!(table.current(NOW * 2)[0].announcement.stopped);
    let later = NOW + GATEWAY_PERIOD;
    table.renew(running, later).unwrap();
    let copy = AgedAnnouncement::fresh(stopped);
    table.insert(copy, later).unwrap();
    assert!(!table.current(later)[0].announcement.stopped);
}

#[test]
fn a_gateway_announces_a_loopback_address_only_on_loopback() {
    for (registrar, own, expected) in [
        ("10.0.0.1:1", "10.0.0.2:1", true),
        ("127.0.0.1:1", "127.0.0.1:2", true),
        ("localhost:1", "[::1]:2", true),
        ("10.0.0.1:1", "127.0.0.1:1", false),
        ("node-1:1", "localhost:1", false),
    ] {
        let own = announcement(own, ProcessRole::Gateway);
        assert_eq!(is_meaningful_to(registrar, &own), expected, "{own:?}");
    }
}
