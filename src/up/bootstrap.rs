//! Bootstrap and growth of an embedded cluster, shared by the single- and multi-process forms.

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use enfilade_cluster::server::StartError;
use enfilade_host::credentials::Token;
use enfilade_host::layout::Layout;
use enfilade_host::limits::LimitOverrides;
use enfilade_host::run_file::{ProcessState, RunEnclosure, RunFile};
use enfilade_host::settings::backup::BackupConfig;
use enfilade_host::settings::extractor::Extractors;
use enfilade_host::{files, os};
use enfilade_meta::api::root::RootRefusal;
use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ChainId, DriveId, EnclosureId};
use enfilade_recovery::catalog;
use enfilade_storage_node::agent::Shelf;

use crate::role::drives::{self, EmbeddedDrive};
use crate::up::description::{Description, Member};

/// The shard size at which a volume is sealed. Embedded clusters are small; clusters of real drives
/// use 64 GiB.
pub(crate) const VOLUME_TARGET: ByteSize = ByteSize::gib(1);

/// The folder, description, settings and addresses of an embedded cluster.
pub(crate) struct ClusterSetup {
    /// The shard size at which a volume is sealed.
    pub(crate) volume_target: ByteSize,
    /// The metadata capacity of each process; `None` means its whole file system.
    pub(crate) meta_capacity: Option<ByteSize>,
    /// Limits of each process.
    pub(crate) limits: LimitOverrides,
    /// The schedule of metadata backups.
    pub(crate) backup: BackupConfig,
    /// The external extractors of each enclosure.
    pub(crate) extractors: Extractors,
    pub(crate) layout: Layout,
    pub(crate) description: Description,
    pub(crate) token: Token,
    pub(crate) s3: SocketAddr,
    pub(crate) admin: SocketAddr,
}

impl ClusterSetup {
    /// Formats the drives of enclosures that have not joined. Drives are never formatted after the
    /// join: an empty folder then means a lost drive (PROTOCOLS 26). An enclosure whose folder is
    /// missing does not keep the others from starting.
    ///
    /// # Errors
    /// When a folder cannot be created, or contains something else.
    pub(crate) fn format_new(&self) -> Result<()> {
        for member in &self.description.members {
            files::make_folder(&self.layout.enclosure(member.id))?;
            if !member.joined {
                self.format(member)?;
            }
        }
        Ok(())
    }

    fn format(&self, member: &Member) -> Result<()> {
        files::make_folder(&self.layout.shelf(member.id))?;
        for (slot, drive) in member.drives.iter().enumerate() {
            let folder = self.layout.drive(member.id, slot);
            drives::format(&folder, *drive, self.token.cluster)?;
        }
        Ok(())
    }

    /// Rejects a cluster that has lost all its metadata replicas. If any remains, each enclosure
    /// process rebuilds its own from its peers.
    ///
    /// # Errors
    /// When no replica is left; the error names the folder and the restore steps.
    pub(crate) fn check_metadata(&self) -> Result<()> {
        let members = &self.description.members;
        let holders = members
            .iter()
            .filter(|m| m.meta || self.description.processes);
        let folders: Vec<_> = holders.map(|member| self.layout.meta(member.id)).collect();
        let has_store = |folder: &PathBuf| {
            std::fs::read_dir(folder.join("db")).is_ok_and(|mut files| files.next().is_some())
        };
        match folders.first() {
            Some(first) if self.description.born && !folders.iter().any(has_store) => {
                let error = anyhow!(
                    "cannot start the metadata service: the metadata folder {} is gone or empty, \
                     and no other enclosure holds a replica",
                    first.display()
                );
                Err(self.with_restore_steps(error))
            }
            _ => Ok(()),
        }
    }

    /// Adds the newest backup, and the command that restores it, to a metadata error. A store that
    /// only lacks space needs none.
    pub(crate) fn with_restore_steps(&self, error: anyhow::Error) -> anyhow::Error {
        let cause = error.downcast_ref::<StartError>();
        if !self.description.born || matches!(cause, Some(StartError::Full { .. })) {
            return error;
        }
        // The causes of child processes are only in their logs.
        let mut members = self.description.members.iter();
        let lacks_space = |one: &Member| StartError::for_lack_of_space(&self.layout.meta(one.id));
        if cause.is_none()
            && let Some(full) = members.find_map(lacks_space)
        {
            return error.context(full);
        }
        let drives = self.description.drive_folders(&self.layout);
        let target = ("--data", self.layout.root());
        catalog::with_restore_steps(error, &drives, self.token.cluster, target)
    }

    /// The drives of an enclosure, as its node opens them.
    pub(crate) fn drives(&self, member: &Member) -> Vec<EmbeddedDrive> {
        let capacity = self.capacity();
        let spec = |(slot, id): (usize, &DriveId)| EmbeddedDrive {
            folder: self.layout.drive(member.id, slot),
            id: *id,
            slot: u32::try_from(slot).unwrap_or(u32::MAX),
            capacity,
        };
        member.drives.iter().enumerate().map(spec).collect()
    }

    /// The folder in which an enclosure discovers added or moved drives.
    pub(crate) fn shelf(&self, member: &Member) -> Shelf {
        Shelf {
            folder: self.layout.shelf(member.id),
            capacity: self.capacity(),
        }
    }

    /// Each drive's share of the common file system, fixed at bootstrap. If it were recomputed at
    /// each start, adding drives would shrink the others and trigger shard moves.
    fn capacity(&self) -> Option<ByteSize> {
        if let Some(bytes) = self.description.drive_bytes {
            return Some(ByteSize::bytes(bytes));
        }
        let total = os::file_system_size(self.layout.root()).ok()?;
        let count = self.description.drive_count().max(1) as u64;
        Some(ByteSize::bytes(total / count))
    }

    /// The `run.json` entry of an enclosure that is not running yet.
    pub(crate) fn run_enclosure(&self, member: &Member) -> RunEnclosure {
        RunEnclosure {
            id: member.id.get(),
            chain: member.chain.get(),
            pid: None,
            started: None,
            admin: self.admin.to_string(),
            state: ProcessState::Stopped,
            meta: member.meta,
            meta_address: String::new(),
            shard_address: String::new(),
            folder: self.layout.enclosure(member.id).display().to_string(),
        }
    }

    /// The content of `run.json` for this process and `enclosures`.
    pub(crate) fn run_file(&self, enclosures: Vec<RunEnclosure>) -> RunFile {
        let pid = std::process::id();
        RunFile {
            pid,
            started: os::process_start(pid),
            root: self.layout.canonical_root(),
            s3: self.s3,
            admin: self.admin,
            processes: self.description.processes,
            enclosures,
        }
    }

    /// Records that the cluster is bootstrapped and all its enclosures have joined.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub(crate) fn all_joined(&mut self) -> Result<()> {
        let whole = self.description.born && self.description.members.iter().all(|m| m.joined);
        if whole {
            return Ok(());
        }
        self.description.born = true;
        self.description
            .members
            .iter_mut()
            .for_each(|member| member.joined = true);
        self.description.write(&self.layout)
    }

    /// Drops a removed enclosure from the description. Its folder is kept.
    ///
    /// # Errors
    /// When the description cannot be written.
    pub(crate) fn forget(&mut self, id: EnclosureId) -> Result<()> {
        let mut left = self.description.clone();
        left.members.retain(|member| member.id != id);
        left.removed.push(id);
        left.write(&self.layout)?;
        self.description = left;
        Ok(())
    }

    /// Adds an enclosure to the description and formats its drives. The description is written
    /// first, so that a crash leaves no untracked drives.
    ///
    /// # Errors
    /// When the chain does not exist, or the folder cannot be written.
    pub(crate) fn describe_new(
        &mut self,
        drives: Option<u32>,
        chain: Option<u32>,
        env: &Env,
    ) -> Result<Member> {
        let known = 1..=self.description.chains + 1;
        let chain = match chain {
            None => self.description.shortest_chain(),
            Some(chain) if known.contains(&chain) => ChainId::new(chain),
            Some(chain) => bail!(
                "chain {chain} does not exist; use {} to start a new chain",
                known.end()
            ),
        };
        let drives = drives.unwrap_or(self.description.drives);
        let id = self.description.next_id();
        let member = Member::new(id, chain, drives, env);
        self.description.members.push(member.clone());
        self.description.chains = self.description.chains.max(chain.get());
        if let Err(error) = self.description.write(&self.layout) {
            self.description.members.pop();
            return Err(error);
        }
        self.format(&member)?;
        Ok(member)
    }
}

/// Whether an enclosure could not join because it was removed.
pub(crate) fn is_removed(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<RootRefusal>();
    matches!(refusal, Some(RootRefusal::Removed(_)))
}
