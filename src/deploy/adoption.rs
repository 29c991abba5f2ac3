//! Decides whether a joining host takes the place of an enclosure, as after the swap of a DPU.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_admin::model::states::DriveStatus;
use enfilade_admin::model::{Drive, Enclosure};
use enfilade_admin::status::ports;

/// The enclosure whose number the host takes over: the one in `replace`, or else the one that has
/// lost most of its drives to it. `members` are the host's drives that the cluster knows.
///
/// # Errors
/// When the host would take a number or a drive from a running node.
pub(super) async fn choose<'a>(
    replace: Option<u32>,
    members: &[&Drive],
    enclosures: &'a [Enclosure],
) -> Result<Option<&'a Enclosure>> {
    let mut candidate = candidate(replace, members, enclosures)?;
    if let Some(Enclosure { id, admin, .. }) = candidate
        && ports::exchange(admin).await.is_ok()
    {
        ensure!(
            replace.is_none(),
            "cannot replace enclosure {id}: its node responds at {admin}; stop that node first"
        );
        candidate = None;
    }
    let own = candidate.map(|enclosure| enclosure.id);
    match members
        .iter()
        .find(|drive| drive.present && Some(drive.enclosure) != own)
    {
        Some(drive) => bail!(
            "cannot use {}: it is in service there; leave it out, or wait until `enfilade drive \
             list` shows it as absent",
            drive.description
        ),
        None => Ok(candidate),
    }
}

fn candidate<'a>(
    replace: Option<u32>,
    members: &[&Drive],
    enclosures: &'a [Enclosure],
) -> Result<Option<&'a Enclosure>> {
    if let Some(id) = replace {
        let found = enclosures.iter().find(|one| one.id == id);
        return found.map(Some).with_context(|| {
            format!("--replace: enclosure {id} does not exist; see `enfilade enclosure list`")
        });
    }
    let has_most = |one: &&Enclosure| {
        let here = members
            .iter()
            .filter(|it| it.enclosure == one.id && it.state != DriveStatus::Replaced);
        2 * here.count() > one.drives
    };
    let found: Vec<_> = enclosures.iter().filter(has_most).collect();
    let ids = BTreeSet::from_iter(found.iter().map(|one| one.id));
    ensure!(
        found.len() < 2,
        "this host has most drives of the enclosures {ids:?}; choose its number with --replace"
    );
    Ok(found.first().copied())
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Chooses among two enclosures of three drives, whose nodes do not respond.
    async fn chosen(replace: Option<u32>, drives: &[(u32, bool)]) -> Result<Option<u32>, String> {
        let enclosure = |id: u32| {
            from_value(json!({
                "id": id, "chain": 1, "position": id, "state": "up", "drives": 3, "admin": "",
                "drives_healthy": 3, "capacity": 1, "shards": 0, "meta": false,
            }))
        };
        let drive = |(enclosure, present): &(u32, bool)| {
            from_value(json!({
                "id": "", "enclosure": enclosure, "slot": 0, "state": "healthy", "reason": "",
                "twins": [], "present": present, "capacity": 1, "generation": 1, "shards": 0,
                "draining": false, "warnings": [], "predicts_failure": false, "description": "",
            }))
        };
        let enclosures = [1, 2].map(|id| enclosure(id).unwrap());
        let drives: Vec<Drive> = drives.iter().map(|it| drive(it).unwrap()).collect();
        let chosen = choose(replace, &Vec::from_iter(&drives), &enclosures).await;
        chosen
            .map(|it| it.map(|one| one.id))
            .map_err(|error| error.to_string())
    }

    #[tokio::test(start_paused = true)]
    async fn a_number_goes_with_most_of_its_drives_and_no_drive_is_taken_from_a_node() {
        assert_eq!(chosen(None, &[]).await, Ok(None));
        assert_eq!(chosen(Some(1), &[]).await, Ok(Some(1)));
        assert_eq!(chosen(None, &[(2, false)]).await, Ok(None));
        assert_eq!(
            chosen(None, &[(2, true), (2, true), (1, false)]).await,
            Ok(Some(2))
        );
        for (replace, drives, cause) in [
            (Some(3), &[][..], "does not exist"),
            (None, &[(2, true)], "in service"),
            (Some(1), &[(2, true), (2, true)], "in service"),
            (
                None,
                &[(1, false), (1, false), (2, false), (2, false)],
                "--replace",
            ),
        ] {
            let error = chosen(replace, drives).await.unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
