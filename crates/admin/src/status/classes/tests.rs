use std::sync::Arc;

use enfilade_meta::api::class::{Compression, Pool};
use enfilade_meta::api::command::Versioning;
use enfilade_meta::api::document::{Document, DocumentEdit};
use enfilade_meta::api::root::{Bucket, EtagKind};
use enfilade_placement::durability::Hardware;
use enfilade_placement::intent::ClassIntent;
use enfilade_placement::{BucketId, DriveId, Epoch, Volume, VolumeId, VolumeState, sample};

use super::*;
use crate::status::tally::Tally;

const TLC: PoolId = PoolId::new(1);

/// The first of the two drives of an enclosure.
fn first_drive(enclosure: u128) -> DriveId {
    DriveId::new(2 * enclosure - 1)
}

/// A 4+2 cluster with two drives per enclosure, and a bucket.
fn cluster(enclosures: usize, edits: impl IntoIterator<Item = DocumentEdit>) -> Facts {
    let stored = |edit: DocumentEdit| {
        let (revision, body) = (1, edit.body.unwrap());
        (edit.key, Document { revision, body })
    };
    let mut facts = Facts {
        documents: Arc::new(edits.into_iter().map(stored).collect()),
        ..Facts::default()
    };
    facts.view.profile = Some("4+2".parse().unwrap());
    facts.view.topology = sample::topology(&[&vec![2; enclosures]]);
    let bucket = Bucket {
        id: BucketId::new(1),
        name: "photos".to_owned(),
        owner: String::new(),
        created_ms: 0,
        revision: 1,
        versioning: Versioning::Enabled,
        deleting: false,
        etag: EtagKind::Md5,
        pending: None,
    };
    facts.view.buckets.insert(bucket.name.clone(), bucket);
    facts
}

/// Adds a volume with shards of 1 MiB on the given drives.
fn store(facts: &mut Facts, pool: PoolId, profile: &str, drives: &[u128], violation: bool) {
    let volume = Volume {
        id: VolumeId::in_pool(pool, 1).unwrap(),
        profile: profile.parse().unwrap(),
        members: drives.iter().map(|id| Some(DriveId::new(*id))).collect(),
        epoch: Epoch::FIRST,
        state: VolumeState::Sealed,
        bytes: 1 << 20,
        violation,
    };
    facts.tally = Tally::of(&facts.view.topology, &Hardware::default(), [&volume]);
}

/// A 2+2 class that must survive two enclosures, on the first drives of the given enclosures.
fn fast(enclosures: &[u128]) -> [DocumentEdit; 2] {
    let class = Class {
        intent: ClassIntent {
            survive_enclosures: Some(2),
            ..ClassIntent::default()
        },
        ..Class::new("FAST", "2+2".parse().unwrap(), TLC)
    };
    let pool = Pool {
        id: TLC,
        label: "TLC".to_owned(),
        drives: enclosures.iter().copied().map(first_drive).collect(),
    };
    [class.put(), pool.put()]
}

fn status(facts: &Facts) -> model::Status {
    let mut status = model::Status::default();
    ClassReview::new(facts, &[]).unwrap().report(&mut status);
    status.conclude();
    status
}

#[test]
fn a_class_that_loses_enclosures_misses_its_intent_and_then_takes_no_writes() {
    let mut facts = cluster(6, fast(&[1, 2, 3, 4]));
    let well = status(&facts);
    assert!(well.failures().is_empty() && well.warnings().is_empty());
    let class = &well.classes[1];
    assert_eq!((class.drives, class.survives_enclosures), (4, 2));
    assert_eq!(class.usable_bytes / (sample::CAPACITY / 100), 190);

    let drained = Subject::Enclosure(EnclosureId::new(1));
    facts.view.moves.drains.insert(drained);
    let short = status(&facts);
    assert!(short.failures().is_empty() && short.classes[1].writable);
    let expected = "class FAST no longer meets its intent: profile 2+2 needs 1 more enclosure \
                    with drives labelled TLC, while 1 of its drives is out of service or being \
                    drained";
    assert_eq!(short.warnings(), [expected]);

    let lost = facts.view.topology.enclosures.get_mut(&EnclosureId::new(2));
    lost.unwrap().state = EnclosureState::Out;
    let expected = "class FAST cannot take writes: a write needs 3 drives, but it has 2 in service";
    assert_eq!(status(&facts).failures(), [expected]);
}

#[test]
fn volumes_that_are_badly_spread_or_outside_their_pool_are_reported() {
    let mut facts = cluster(6, fast(&[1, 2, 3, 4]));
    store(&mut facts, TLC, "2+2", &[1, 2, 3, 5], true);
    let status = status(&facts);
    assert_eq!(status.classes[1].stored_bytes, 2 << 20);
    let [spread, outside] = &status.warnings()[..] else {
        panic!("{:?}", status.warnings());
    };
    assert!(spread.contains("loss of only 1 enclosure"), "{spread}");
    assert!(
        outside.contains("1.0 MiB of the data of pool TLC"),
        "{outside}"
    );
}

#[test]
fn metadata_on_few_enclosures_bounds_the_protection() {
    let mut facts = cluster(6, fast(&[1, 2, 3, 4]));
    for enclosure in facts.view.topology.enclosures.values_mut().take(3) {
        enclosure.meta_address = "meta".to_owned();
    }
    let status = status(&facts);
    assert_eq!(status.classes[1].survives_enclosures, 1);
    let notes = status.classes[1].notes.join("; ");
    assert!(notes.contains("until the cluster has added"), "{notes}");
    let warning = &status.warnings()[0];
    assert!(
        warning.ends_with("needs 2 more enclosures with the metadata role"),
        "{warning}"
    );
}

#[test]
fn growth_leads_to_a_suggestion_that_prefers_an_existing_class() {
    let own = Class::new("OWN", "4+2".parse().unwrap(), PoolId::ANY);
    let suggest = |enclosures, edits: Vec<DocumentEdit>| {
        let settings = BucketStorage {
            class: Some(own.name.clone()),
            ..BucketStorage::default()
        };
        let first = [own.put(), settings.put(BucketId::new(1))];
        let mut facts = cluster(enclosures, first.into_iter().chain(edits));
        store(&mut facts, PoolId::ANY, "4+2", &[1, 3, 5, 7, 9, 11], false);
        let mut all = status(&facts).class_suggestions.into_iter();
        all.find(|it| it.class == own.name)
    };
    assert_eq!(suggest(6, vec![]), None);
    let grown = suggest(11, vec![]).unwrap();
    let add = "enfilade class add WIDE --profile 17+4";
    assert_eq!(
        grown.commands,
        [add, "enfilade bucket set photos --class WIDE"]
    );
    // 6 MiB become 4 MiB times 21/17.
    assert_eq!(grown.saved_bytes / (100 << 10), 10);

    let mut demanding = own.clone();
    (demanding.intent.nines, demanding.compression) = (Some(9), Compression::Zstd);
    let alike = suggest(11, vec![demanding.put()]).unwrap();
    assert_eq!(
        alike.commands[0],
        format!("{add} --nines 9 --compression zstd")
    );

    let cold = Class::new("COLD", "8+3".parse().unwrap(), PoolId::ANY);
    let existing = suggest(20, vec![cold.put()]).unwrap();
    assert_eq!(
        existing.commands,
        ["enfilade bucket set photos --class COLD"]
    );
    let settings = BucketStorage {
        class: Some(cold.name.clone()),
        ..BucketStorage::default()
    };
    let converted = vec![cold.put(), settings.put(BucketId::new(1))];
    assert_eq!(suggest(11, converted), None);
}

/// A cluster whose objects have this mean size.
fn with_objects(chains: &[&[u32]], mean: i64) -> Facts {
    let mut facts = cluster(0, []);
    facts.view.topology = sample::topology(chains);
    store(
        &mut facts,
        PoolId::ANY,
        "4+2",
        &[1, 4, 7, 10, 13, 16],
        false,
    );
    let mut group = crate::status::tests::group_status(1, 1);
    (group.usage.objects, group.usage.bytes) = (100, 100 * mean);
    facts.groups.push(group);
    facts
}

#[test]
fn widening_is_suggested_only_if_space_rises_and_no_tolerance_falls() {
    let command = |facts: Facts| Some(status(&facts).class_suggestions.pop()?.commands.concat());
    let widen = |profile| Some(format!("enfilade class widen --profile {profile}"));
    assert_eq!(command(with_objects(&[&[3; 8]], 1 << 20)), widen("12+4"));
    assert_eq!(command(with_objects(&[&[3; 8]], 40 << 10)), None);
    // 4+2 survives a cut of one of three chains, and no cheaper profile does.
    assert_eq!(
        command(with_objects(&[&[3; 3], &[3; 3], &[3; 2]], 1 << 20)),
        None
    );
    // The two small enclosures would be full long before the others.
    assert_eq!(
        command(with_objects(&[&[9, 9, 9, 9, 9, 9, 2, 2]], 1 << 20)),
        None
    );

    let mut degraded = with_objects(&[&[3; 9]], 1 << 20);
    let first = degraded.view.topology.enclosures.values_mut().next();
    first.unwrap().state = EnclosureState::Down;
    store(
        &mut degraded,
        PoolId::ANY,
        "4+2",
        &[1, 4, 7, 10, 13, 16],
        false,
    );
    assert_eq!(command(degraded), None);
}

#[test]
fn a_superseded_class_is_never_suggested_since_its_name_stands_for_the_default() {
    let class = |name, profile: &str| Class::new(name, profile.parse().unwrap(), PoolId::ANY);
    let (wide, own) = (class("WIDE", "16+4"), class("OWN", "3+2"));
    let settings = BucketStorage {
        class: Some(own.name.clone()),
        ..BucketStorage::default()
    };
    let edits = [
        wide.put(),
        wide.make_default(),
        own.put(),
        settings.put(BucketId::new(1)),
    ];
    let mut facts = cluster(6, edits);
    store(&mut facts, PoolId::ANY, "3+2", &[1, 3, 5, 7, 9], false);
    let commands = status(&facts).class_suggestions.pop().unwrap().commands;
    assert_eq!(commands[1], "enfilade bucket set photos --class WIDE_2");
}
