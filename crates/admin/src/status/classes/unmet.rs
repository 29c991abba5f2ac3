//! Explains why an intent or a profile is not possible.

use enfilade_host::plural::counted;
use enfilade_placement::intent::{ClassIntent, Missing, SURVIVE_MAX, Unmet, overhead};
use enfilade_placement::replicas::REPLICAS_MAX;

/// The cause and the remedy, for a class in the pool with `label`.
pub(super) fn explain(unmet: Unmet, intent: &ClassIntent, label: Option<&str>) -> String {
    match unmet {
        Unmet::Hardware(missing) => hardware(missing, label),
        Unmet::ReplicaLimit { needed } => format!(
            "it needs {needed} metadata replicas, but their number is limited; run `enfilade \
             partition replicas {needed}`"
        ),
        Unmet::TooManyEnclosures => format!(
            "no class survives the loss of more than {SURVIVE_MAX} enclosures, because the \
             metadata has at most {REPLICAS_MAX} replicas; lower --survive-enclosures"
        ),
        Unmet::TooLittleParity(profile) => format!(
            "profile {profile} survives the loss of at most {} on any hardware; use more parity \
             fragments, or lower --survive-enclosures",
            counted(profile.m(), "enclosure", "enclosures")
        ),
        Unmet::Overhead(profile) => format!(
            "the lowest possible overhead is {:.3} (profile {profile}), which exceeds {} on any \
             hardware; raise --max-overhead, or ask for less protection",
            (overhead(profile) * 1e3).ceil() / 1e3,
            f64::from(intent.max_overhead_permille.unwrap_or(0)) / 1e3
        ),
        Unmet::Nines { best } => format!(
            "at most {:.1} nines are possible with the failure and repair rates in `enfilade \
             settings show`; lower --nines",
            (best * 10.0).floor() / 10.0
        ),
    }
}

fn hardware(missing: Missing, label: Option<&str>) -> String {
    let labelled = |noun| label.map_or(String::new(), |label| format!("{noun} labelled {label}"));
    let enclosures = |count| counted(count, "more enclosure", "more enclosures");
    let mut parts = Vec::new();
    // Each further enclosure brings at least one drive.
    if missing.drives > missing.enclosures {
        let drives = counted(missing.drives, "more drive", "more drives");
        parts.push(format!("{drives}{}", labelled("")));
    }
    if missing.enclosures > 0 {
        let enclosures = enclosures(missing.enclosures);
        parts.push(format!("{enclosures}{}", labelled(" with drives")));
    }
    if missing.metadata_enclosures > 0 {
        let count = missing.metadata_enclosures;
        match parts.last_mut().filter(|_| count <= missing.enclosures) {
            Some(last) => last.push_str(&format!(" ({count} of them with the metadata role)")),
            None => parts.push(format!("{} with the metadata role", enclosures(count))),
        }
    }
    format!("profile {} needs {}", missing.profile, parts.join(" and "))
}
