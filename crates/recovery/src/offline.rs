//! The first step of a restore, on one stopped node: it chooses and writes the root state, or all
//! of a full backup (PROTOCOLS 9). Everything blocks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_cluster::backup::verdict::{self, Completeness, Evidence, Report, Request, Verdict};
use enfilade_cluster::backup::{self, Basis, Places, RestoreSummary, StateSource, Survey, Target};
use enfilade_crypto::DataKey;
use enfilade_meta::backup::MANIFEST;
use enfilade_meta::backup::changes::Chain;
use enfilade_placement::{ClusterId, EnclosureId, Incarnation};
use enfilade_storage_node::drive::file::FileDrive;

use crate::online::{Restored, drives_of};
use crate::{catalog, explain, model};

/// The source that the operator has named.
#[derive(Debug, Clone, Copy)]
pub enum Saved<'a> {
    /// A full backup, all of which goes to this node.
    Full(&'a Path),
    /// A full backup whose partitions the nodes load.
    Spread(&'a Path),
    /// The changes in a folder, or else the latest state of any source, up to a Unix time in
    /// milliseconds.
    Changes(Option<&'a Path>, Option<u64>),
}

/// The node on which a restore begins.
#[derive(Debug, Clone)]
pub struct Site {
    pub cluster: ClusterId,
    pub enclosure: EnclosureId,
    pub drives: Vec<PathBuf>,
    /// The metadata folders whose stores may have survived.
    pub metadata: Vec<PathBuf>,
    /// The master keys.
    pub keys: Vec<DataKey>,
}

/// A restore whose root state has been chosen. It keeps the surviving stores open.
pub struct Restore<'a> {
    from: Saved<'a>,
    site: &'a Site,
    places: Places,
    survey: Survey,
    root: StateSource,
}

impl<'a> Restore<'a> {
    /// # Errors
    /// When the source has no intact root state of this cluster.
    pub fn prepare(from: Saved<'a>, site: &'a Site) -> Result<Self> {
        let cluster = site.cluster;
        let (named, until_ms) = match from {
            Saved::Full(folder) | Saved::Spread(folder) => {
                check_backup(folder, cluster)?;
                (Some(folder), None)
            }
            Saved::Changes(folder, until_ms) => (folder, until_ms),
        };
        if let Some(folder) = named {
            let listed = std::fs::read_dir(folder);
            listed.with_context(|| format!("cannot read {}", folder.display()))?;
        }
        let stores = site.metadata.iter().flat_map(|folder| {
            let own = Some(folder.join("db")).filter(|store| store.exists());
            backup::former_stores(folder).into_iter().chain(own)
        });
        let places = Places {
            cluster,
            stores: stores.collect(),
            drives: catalog::stores_of(&site.drives),
            named: named.map(Path::to_owned),
            until_ms,
            keys: site.keys.clone(),
        };
        let survey = Survey::open(places.clone());
        if let Some((folder, id)) = survey.locked() {
            bail!(
                "cannot restore from {}: it is sealed with master key {id}; pass the newest file \
                 of `enfilade keyring export` with --keys",
                folder.display()
            );
        }
        let root = survey.root().cloned().with_context(|| {
            let when = until_ms.map_or("", |_| " from before --until, which may be too early");
            format!(
                "cannot restore from {}: found no saved changes of the root group of cluster \
                 {cluster}{when}; use a node on which `enfilade meta list` shows some, or restore \
                 a full backup without --latest",
                named.unwrap_or(Path::new("the drives")).display()
            )
        })?;
        Ok(Self {
            from,
            site,
            places,
            survey,
            root,
        })
    }

    /// The incarnation of the restored state.
    pub const fn incarnation(&self) -> Incarnation {
        self.root.state.incarnation
    }

    fn report(&self, partitions: &[StateSource]) -> Report {
        let superblocks = self
            .site
            .drives
            .iter()
            .filter_map(|one| FileDrive::look(one));
        let sources = self.survey.roots.iter().chain(partitions);
        Report {
            enclosure: self.site.enclosure,
            drives: superblocks.map(|superblock| superblock.drive).collect(),
            states: sources.map(|source| source.state.clone()).collect(),
        }
    }

    fn judge(&self, report: Report) -> Verdict {
        verdict::judge(Evidence {
            request: self.places.request(),
            root: &self.root.state,
            loads: None,
            reports: &[report],
            drives: &self.root.view.as_ref().map(drives_of).unwrap_or_default(),
            blobs: &BTreeMap::new(),
        })
    }

    /// Reads the partitions too, with temporary stores in `scratch`.
    fn full_report(&self, scratch: &Path) -> Result<Report> {
        let view = self.root.view.clone().unwrap_or_default();
        let basis = Basis {
            incarnation: self.root.state.incarnation,
            revision: self.root.state.revision,
            buckets: &view.buckets,
            scratch,
        };
        Ok(self.report(&self.survey.partitions(Some(basis))?))
    }

    fn explain(&self, verdict: &Verdict) -> model::recovery::Verdict {
        explain::verdict(
            verdict,
            self.places.request(),
            &self.root.view.clone().unwrap_or_default(),
        )
    }

    /// The verdict on the sources of this node.
    ///
    /// # Errors
    /// When `scratch` cannot be written.
    pub fn dry_run(&self, scratch: &Path) -> Result<model::recovery::Verdict> {
        Ok(self.explain(&self.judge(self.full_report(scratch)?)))
    }

    /// Writes the metadata of a new incarnation to `target`, and notes in `metadata` what it holds.
    /// Also returns the Unix time of the root state, in milliseconds.
    ///
    /// # Errors
    /// When the source is corrupt, or a device fails. Unless it `accepts_loss`, also when a named
    /// state may lack the only copy of files on a NAS volume.
    pub fn write(
        self,
        (target, metadata): (&Target, &Path),
        accepts_loss: bool,
    ) -> Result<(RestoreSummary, u64)> {
        let of_root = self.judge(self.report(&[]));
        let mut restored = Restored {
            request: self.places.request(),
            root: self.root.state.clone(),
            loads: None,
        };
        let guards_nas =
            restored.request == Request::Named && !of_root.nas_buckets.is_empty() && !accepts_loss;
        if guards_nas || matches!(self.from, Saved::Full(_)) {
            let report = self.full_report(&target.folder)?;
            let has_others = report.states.iter().any(|state| !state.is_requested);
            let verdict = self.judge(report);
            if guards_nas {
                self.check_nas(&verdict, has_others)?;
            }
            restored.loads = matches!(self.from, Saved::Full(_)).then_some(verdict.loads);
        }
        let (summary, saved_ms) = match self.from {
            Saved::Full(folder) => {
                restored.request = Request::Backup;
                (backup::restore(folder, target)?, restored.root.saved_ms)
            }
            _ => {
                let saved_ms = of_root.root_ms;
                (
                    self.root.restore_root(target, &self.places, saved_ms)?,
                    saved_ms,
                )
            }
        };
        restored.write(metadata, target.incarnation)?;
        Ok((summary, saved_ms))
    }

    /// A NAS volume frees a file once the latest state covers it. Only this node's sources are
    /// known here; `meta restore finish` asks the others.
    fn check_nas(&self, verdict: &Verdict, has_others: bool) -> Result<()> {
        let cause = match verdict.completeness {
            Completeness::Incomplete => {
                let arguments = verdict
                    .better
                    .as_ref()
                    .map(|(_, state)| explain::arguments(state));
                let arguments = arguments.unwrap_or("--latest".to_owned());
                format!("the drives hold a newer state. Restore with {arguments} alone")
            }
            _ if has_others || self.is_on_drives() => return Ok(()),
            _ => "this node has no current backup to compare it with. Restore on a node where \
                  `enfilade meta list` shows the newest"
                .to_owned(),
        };
        bail!(
            "cannot restore this state: it may lack the only copy of files on the NAS volumes of \
             {}, and {cause}, or pass --allow-lost-writes to restore it all the same",
            verdict.nas_buckets.join(", ")
        )
    }

    const fn is_on_drives(&self) -> bool {
        self.places.named.is_none()
    }
}

/// Verifies a full backup, and refuses a folder of saved changes in its place.
fn check_backup(folder: &Path, cluster: ClusterId) -> Result<()> {
    let is_within = |chain: &Chain| chain.folder.starts_with(folder);
    let mut above = folder.ancestors().take(4);
    if !folder.join(MANIFEST).exists()
        && let Some(above) = above.find(|above| Chain::find(above, 0).iter().any(is_within))
    {
        bail!(
            "cannot restore from {}: it holds saved changes, not a full backup; restore them with \
             --latest {}",
            folder.display(),
            above.display()
        );
    }
    let found = backup::verify(folder)?.cluster;
    ensure!(
        found == cluster,
        "{} is a backup of cluster {found}, but this is cluster {cluster}",
        folder.display()
    );
    Ok(())
}
