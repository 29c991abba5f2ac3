//! Offline metadata restore of an embedded cluster. An interrupted restore completes at the next
//! start.

use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use enfilade_admin::keyring;
use enfilade_host::files;
use enfilade_host::layout::Layout;
use enfilade_host::lock::{FolderLock, refuse_survivors};
use enfilade_host::settings::NodeConfig;
use enfilade_recovery::offline::{Saved, Site};

use crate::role::identity::Identity;
use crate::role::restore::{Options, Outcome};
use crate::role::{incarnation, restore};
use crate::up::copies;
use crate::up::description::{Description, Member};

/// Restores the cluster's metadata from a backup, as a single replica on the first enclosure that
/// is present. A multi-process cluster adds the other replicas once it runs.
///
/// # Errors
/// When the cluster is running, metadata exists and `--replace` is absent, or the backup is corrupt
/// or belongs to another cluster.
pub(crate) fn restore(from: Saved<'_>, data: &Path, options: Options<'_>) -> Result<Outcome> {
    let layout = Layout::new(data);
    ensure!(
        layout.description().exists(),
        "{} holds no cluster: a restore needs its cluster.toml, token and drives",
        data.display()
    );
    let _lock = FolderLock::acquire(&layout.lock())?;
    refuse_survivors(&layout)?;
    let described = Description::read(&layout)?;
    let mut description = described.context("cannot restore: cluster.toml is missing")?;
    ensure!(
        description.born,
        "cannot restore: the cluster was never bootstrapped"
    );
    copies::refuse_shared(&layout, &description)?;
    apply_incarnation(&layout, &description)?;
    let mut metas = description
        .members
        .iter()
        .map(|member| layout.meta(member.id));
    let used = metas.find(|meta| incarnation::is_used(meta));
    let used = used.filter(|_| !options.dry_run);
    restore::check_replace(description.cluster, used.as_deref(), options.replace)?;
    let is_present = |one: &&Member| !description.processes || layout.node_config(one.id).exists();
    let first = description.members.iter().find(is_present).context(
        "cannot restore: no enclosure has its node.toml; put the folder of an enclosure back",
    )?;
    let address = match description.processes {
        false => String::new(),
        true => {
            let [_, address, _] =
                NodeConfig::load_file(&layout.node_config(first.id))?.addresses()?;
            address
        }
    };
    let meta = layout.meta(first.id);
    let cluster = description.cluster;
    let ids = description.members.iter().map(|member| member.id);
    let mut folders = Vec::from_iter(ids.clone().map(|id| layout.enclosure(id)));
    folders.retain(|folder| folder.exists());
    let site = Site {
        cluster,
        enclosure: first.id,
        drives: description.drive_folders(&layout),
        metadata: ids.map(|id| layout.meta(id)).collect(),
        keys: keyring::file::for_restore(&folders, cluster, (options.keys, !options.dry_run))?,
    };
    let outcome = restore::make(
        (from, &site),
        description.incarnation,
        (&meta, address),
        options,
    )?;
    let Outcome::Restored(made, _) = &outcome else {
        return Ok(outcome);
    };
    // This is the commit point: after a crash, the next start completes the remaining steps.
    description.incarnation = made.incarnation;
    description.write(&layout)?;
    apply_incarnation(&layout, &description)?;
    Ok(outcome)
}

/// Moves every enclosure to the description's incarnation. Idempotent, and safe to interrupt.
///
/// # Errors
/// When a folder cannot be written.
pub(super) fn apply_incarnation(layout: &Layout, description: &Description) -> Result<()> {
    if incarnation::is_first(&description.incarnation) {
        return Ok(());
    }
    for member in &description.members {
        if description.processes {
            apply_to_process(layout, description, member)?;
        }
        incarnation::begin(&layout.meta(member.id), description.incarnation)?;
    }
    Ok(())
}

fn apply_to_process(layout: &Layout, description: &Description, member: &Member) -> Result<()> {
    let (folder, meta) = (layout.enclosure(member.id), layout.meta(member.id));
    let kept = Identity::of(&folder)?.unwrap_or_else(|| Identity {
        cluster: description.cluster,
        enclosure: Some(member.id),
        meta: false,
        incarnation: incarnation::first(),
    });
    if kept.incarnation == description.incarnation {
        return Ok(());
    }
    let begins = incarnation::staging(&meta, description.incarnation).exists();
    if !begins {
        incarnation::quarantine(&meta)?;
    }
    // An enclosure without replicas has an empty folder, not a missing one.
    files::make_folder(&meta)?;
    let new = Identity {
        incarnation: description.incarnation,
        meta: begins,
        ..kept
    };
    new.write(&folder)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use enfilade_meta::env::Env;
    use enfilade_placement::ClusterId;
    use enfilade_placement::{EnclosureId, Incarnation};

    use super::*;
    use crate::up::description::TopologyFlags;

    fn cluster(layout: &Layout, processes: bool) -> Description {
        let requested = TopologyFlags {
            processes,
            ..TopologyFlags::default()
        };
        let mut made = Description::new(requested, ClusterId::new(7), &Env::seeded(1)).unwrap();
        made.born = true;
        made.write(layout).unwrap();
        made
    }

    #[test]
    fn a_folder_without_a_cluster_or_with_metadata_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("data");
        let error = restore(Saved::Full(folder.path()), &data, Options::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains("holds no cluster"), "{error}");
        assert!(!data.exists());
        fs::create_dir(&data).unwrap();
        let layout = Layout::new(&data);
        cluster(&layout, false);
        let meta = layout.meta(EnclosureId::new(1));
        fs::create_dir_all(meta.join("db")).unwrap();
        let error = restore(Saved::Full(folder.path()), &data, Options::default())
            .unwrap_err()
            .to_string();
        assert!(error.contains("--replace"), "{error}");
        assert!(meta.join("db").exists());
    }

    #[test]
    fn all_processes_enter_a_new_life_and_only_one_has_its_metadata() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        let mut described = cluster(&layout, true);
        let [first, second] = [1, 2].map(EnclosureId::new);
        for id in [first, second] {
            fs::create_dir_all(layout.meta(id).join("db")).unwrap();
        }
        let life = Incarnation::new(9);
        fs::create_dir_all(incarnation::staging(&layout.meta(first), life).join("db/new")).unwrap();
        described.incarnation = life;
        for _ in 0..2 {
            apply_incarnation(&layout, &described).unwrap();
            assert!(layout.meta(first).join("db/new").exists());
            assert!(layout.meta(first).join("db.before-1").exists());
            assert!(!incarnation::is_used(&layout.meta(second)));
            for (id, meta) in [(first, true), (second, false)] {
                let kept = Identity::of(&layout.enclosure(id)).unwrap().unwrap();
                assert_eq!((kept.incarnation, kept.meta), (life, meta));
            }
        }
    }
}
