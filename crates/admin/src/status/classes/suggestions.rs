//! Finds the classes whose drives would hold more with a wider profile.

use enfilade_gateway::reencode::space_of;
use enfilade_meta::api::class::{Class, Compression};
use enfilade_placement::Profile;
use enfilade_placement::intent::overhead;

use super::ClassReview;
use crate::model::classes::{ClassInfo, ClassSuggestion};

/// A suggestion has commands for at most this many buckets.
const BUCKETS_MAX: usize = 5;

/// A class with less data counts as empty. Even an empty volume has a few KiB once it is sealed.
const STORED_MIN: u64 = 1 << 20;

/// The size that is assumed for the objects of an empty class.
const LARGE: u64 = 64 << 20;

/// Suggests widening the default class, and converting the buckets of the others that hold data.
pub(super) fn find(review: &ClassReview<'_>, classes: &[ClassInfo]) -> Vec<ClassSuggestion> {
    let mut taken = review.taken_names();
    let suggest = |info: &ClassInfo| {
        let class = review.catalog.get(&info.name)?;
        let widens = info.default;
        let in_use = info.stored_bytes >= STORED_MIN && !info.buckets.is_empty();
        if !(widens || in_use) || review.is_degraded() {
            return None;
        }
        let existing = better_class(review, class).filter(|_| !widens);
        let profile = existing
            .map(|other| other.profile)
            .or_else(|| review.widest(class))?;
        let saved_bytes = saving(review, info.stored_bytes, class.profile, profile)?;
        review.can_open(class, profile).then_some(())?;
        let mut commands = Vec::new();
        if widens {
            commands.push(format!("enfilade class widen --profile {profile}"));
        } else {
            let name = existing.map_or_else(|| taken.next_free(), |other| other.name.clone());
            commands.extend(
                existing
                    .is_none()
                    .then(|| add_command(&name, profile, info)),
            );
            let buckets = info.buckets.iter().take(BUCKETS_MAX);
            commands.extend(buckets.map(|one| format!("enfilade bucket set {one} --class {name}")));
        }
        Some(ClassSuggestion {
            class: class.name.clone(),
            profile: profile.to_string(),
            saved_bytes,
            usable_bytes_before: info.usable_bytes,
            usable_bytes_after: review.empty_rooms(class.pool).capacity(profile).usable,
            commands,
        })
    };
    classes.iter().filter_map(suggest).collect()
}

/// The cheapest existing class with the same pool and compression that improves on `class`.
fn better_class<'a>(review: &'a ClassReview<'_>, class: &Class) -> Option<&'a Class> {
    let resources = review.resources(class.pool);
    let better = review.catalog.classes().filter(|other| {
        (other.pool, other.compression) == (class.pool, class.compression)
            && !review.catalog.is_superseded(other)
            && resources.improves(class.profile, other.profile)
            && review.objection(class, other.profile).is_none()
    });
    better.min_by(|a, b| overhead(a.profile).total_cmp(&overhead(b.profile)))
}

/// The raw bytes that a conversion of `stored` bytes frees, if the objects have the cluster's mean
/// size. `None` if such objects would take more space, when they are converted or newly written.
fn saving(review: &ClassReview<'_>, stored: u64, from: Profile, to: Profile) -> Option<u64> {
    let usages = review.facts.groups.iter().map(|group| group.usage);
    let (objects, bytes) = usages.fold((0i64, 0i64), |(objects, bytes), usage| {
        let more = usage.bytes.saturating_add(usage.older_bytes);
        (
            objects + usage.objects + usage.older,
            bytes.saturating_add(more),
        )
    });
    let mean = bytes
        .checked_div(objects)
        .and_then(|mean| u64::try_from(mean).ok());
    let mean = mean
        .filter(|_| stored >= STORED_MIN)
        .unwrap_or(LARGE)
        .max(1);
    let ([now, _], [written, moved]) = (space_of(mean, from), space_of(mean, to));
    let raw = stored as f64 * overhead(from);
    (written.max(moved) < now).then(|| (raw * (1.0 - moved as f64 / now as f64)) as u64)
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
