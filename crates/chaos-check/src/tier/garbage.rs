//! Finds garbage on a tier from the object names of docs/internals/tier-format.md.

use std::collections::BTreeSet;

const ROOT_OBJECTS: [&str; 2] = ["enfilade-tier.json", "enfilade-progress.json"];

/// Checks that the tier holds one manifest for each of `versions`, chunks only beside a manifest,
/// and nothing else but its root objects and bucket descriptions. `names` are relative to its
/// prefix.
///
/// Recovery then shows that every version has a manifest, so none of the manifests is surplus.
pub fn check(names: &[&str], versions: usize) -> Result<(), String> {
    let objects = names.iter().filter(|name| name.starts_with("objects/"));
    let copies: BTreeSet<&str> = objects
        .filter_map(|name| name.strip_suffix(".json"))
        .collect();
    let is_live = |name: &str| match name.rsplit_once('.') {
        Some((copy, suffix)) if copies.contains(copy) => {
            suffix == "json" || suffix.parse::<u32>().is_ok()
        }
        _ => ROOT_OBJECTS.contains(&name) || name.starts_with("buckets/"),
    };
    let stray: Vec<&&str> = names.iter().filter(|name| !is_live(name)).collect();
    if copies.len() == versions && stray.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the tier has {} manifests for {versions} versions, and {} stray objects: {:?}",
        copies.len(),
        stray.len(),
        &stray[..stray.len().min(5)]
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orphans_tombstones_and_surplus_or_missing_manifests_are_found() {
        let clean = [
            "enfilade-tier.json",
            "buckets/1-2.json",
            "objects/0a/x.0",
            "objects/0a/x.json",
        ];
        assert_eq!(check(&clean, 1), Ok(()));
        assert!(check(&clean, 2).is_err());
        for extra in [
            "objects/0a/y.0",
            "objects/0a/y.json",
            "objects/0a/x.deleted",
            "probe",
        ] {
            assert!(
                check(&[&clean[..], &[extra]].concat(), 1).is_err(),
                "{extra}"
            );
        }
    }
}
