//! Finds the classes whose buckets would need less space in a wider class.

use std::collections::BTreeSet;

use enfilade_core::api::class::Compression;
use enfilade_gateway::remotes;
use enfilade_placement::Profile;
use enfilade_placement::intent::overhead;

use super::ClassReview;
use crate::model::classes::{ClassInfo, ClassSuggestion};

/// A suggestion has commands for at most this many buckets.
const BUCKETS_MAX: usize = 5;

/// A class with less data gets no suggestion. Even an empty volume has a few KiB once it is sealed.
const STORED_MIN: u64 = 1 << 20;

/// Suggests an existing class with the same pool and compression, or else a new one.
pub(super) fn find(review: &ClassReview<'_>, classes: &[ClassInfo]) -> Vec<ClassSuggestion> {
    let catalog = &review.catalog;
    let remotes = remotes::all(&review.facts.documents).into_iter();
    let names = catalog.classes_with_removed().map(|one| one.name.clone());
    let names = names.chain(remotes.map(|remote| remote.name));
    let mut taken: BTreeSet<String> = names.map(|name| name.to_ascii_uppercase()).collect();
    let suggest = |info: &ClassInfo| {
        let class = catalog.get(&info.name)?;
        let resources = review.resources(class.pool);
        let existing = catalog.classes().filter(|other| {
            (other.pool, other.compression) == (class.pool, class.compression)
                && resources.improves(class.profile, other.profile)
        });
        let existing = existing.min_by(|a, b| overhead(a.profile).total_cmp(&overhead(b.profile)));
        let (name, profile, mut commands) = match existing {
            Some(other) => (other.name.clone(), other.profile, Vec::new()),
            None => {
                let (profile, name) = (resources.wider(class.profile)?, free_name(&mut taken));
                let add = add_command(&name, profile, info);
                (name, profile, vec![add])
            }
        };
        let buckets = info.buckets.iter().take(BUCKETS_MAX);
        commands.extend(buckets.map(|one| format!("enfilade bucket set {one} --class {name}")));
        let saving = overhead(class.profile) - overhead(profile);
        Some(ClassSuggestion {
            class: class.name.clone(),
            profile: profile.to_string(),
            saved_bytes: (info.stored_bytes as f64 * saving) as u64,
            commands,
        })
    };
    let in_use = |info: &&ClassInfo| info.stored_bytes >= STORED_MIN && !info.buckets.is_empty();
    classes.iter().filter(in_use).filter_map(suggest).collect()
}

fn free_name(taken: &mut BTreeSet<String>) -> String {
    let (mut name, mut number) = ("WIDE".to_owned(), 1);
    while !taken.insert(name.clone()) {
        number += 1;
        name = format!("WIDE_{number}");
    }
    name
}

/// The command that adds a class like `class`, with another profile.
fn add_command(name: &str, profile: Profile, class: &ClassInfo) -> String {
    let intent = class.meets_intent.then_some(class.intent);
    let survive = intent.and_then(|intent| intent.survive_enclosures);
    let nines = intent.and_then(|intent| intent.nines);
    let compression = Some(class.compression).filter(|one| *one != Compression::Off);
    let mut command = format!("enfilade class add {name} --profile {profile}");
    command.extend(survive.map(|count| format!(" --survive-enclosures {count}")));
    command.extend(nines.map(|nines| format!(" --nines {nines}")));
    command.extend(class.pool.iter().map(|label| format!(" --pool {label}")));
    command.extend(compression.map(|one| format!(" --compression {one}")));
    command
}
