//! `cluster.toml`, the description of an embedded cluster. It is written before any drive is
//! formatted, and takes precedence over flags from then on.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail, ensure};
use enfilade_host::files::{self, Secrecy};
use enfilade_host::layout::Layout;
use enfilade_meta::env::Env;
use enfilade_placement::units::ByteSize;
use enfilade_placement::{ChainId, ClusterId, DriveId, EnclosureId, Incarnation, Profile};
use enfilade_recovery::catalog;
use serde::{Deserialize, Serialize};

use crate::role::DRIVE_CAPACITY_MIN;
use crate::role::incarnation;
use crate::up::args::UpArgs;

const FORMAT: u32 = 1;
const ENCLOSURES_DEFAULT: u32 = 6;
const DRIVES_DEFAULT: u32 = 4;
const CHAINS_DEFAULT: u32 = 1;
const PROFILE_DEFAULT: (u8, u8) = (4, 2);

/// The content of `cluster.toml`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Description {
    /// The version of this file.
    format: u32,
    pub(crate) cluster: ClusterId,
    /// Advanced by each metadata restore.
    #[serde(
        default = "incarnation::first",
        skip_serializing_if = "incarnation::is_first"
    )]
    pub(crate) incarnation: Incarnation,
    /// The erasure code.
    #[serde(with = "profile_text")]
    pub(crate) profile: Profile,
    /// Whether each enclosure runs in its own process.
    pub(crate) processes: bool,
    /// The initial number of enclosures.
    pub(crate) enclosures: u32,
    /// The number of drives per enclosure.
    pub(crate) drives: u32,
    /// The number of chains.
    pub(crate) chains: u32,
    /// Whether bootstrap has completed. Until then, each start formats the drives; afterwards, an
    /// empty folder means a lost drive (PROTOCOLS 26).
    pub(crate) born: bool,
    /// The capacity of each drive. `None` divides the common file system by the current number of
    /// drives.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drive_bytes: Option<u64>,
    /// Removed enclosures, whose ids are never reused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed: Vec<EnclosureId>,
    /// The current enclosures.
    #[serde(rename = "enclosure")]
    pub(crate) members: Vec<Member>,
}

/// One enclosure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Member {
    pub(crate) id: EnclosureId,
    pub(crate) chain: ChainId,
    /// Whether it received metadata replicas at bootstrap.
    pub(crate) meta: bool,
    /// Whether its drives were formatted.
    pub(crate) joined: bool,
    /// Its drives, by slot.
    pub(crate) drives: Vec<DriveId>,
}

/// The topology flags of `up`; `None` where a flag is absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct TopologyFlags {
    pub(crate) enclosures: Option<u32>,
    /// Drives per enclosure.
    pub(crate) drives: Option<u32>,
    pub(crate) chains: Option<u32>,
    pub(crate) profile: Option<Profile>,
    pub(crate) drive_capacity: Option<ByteSize>,
    /// One process per enclosure.
    pub(crate) processes: bool,
}

impl From<&UpArgs> for TopologyFlags {
    fn from(args: &UpArgs) -> Self {
        Self {
            enclosures: args.enclosures,
            drives: args.drives,
            chains: args.chains,
            profile: args.profile,
            drive_capacity: args.drive_capacity,
            processes: args.processes,
        }
    }
}

impl Description {
    /// Reads the description; `None` if the folder holds no cluster.
    ///
    /// # Errors
    /// When the file cannot be read, or has an unsupported format.
    pub(crate) fn read(layout: &Layout) -> Result<Option<Self>> {
        let path = layout.description();
        let Some(text) = files::read_if_there(&path)? else {
            return Ok(None);
        };
        let table: toml::Table = text.parse().with_context(|| path.display().to_string())?;
        let format = table.get("format").and_then(toml::Value::as_integer);
        ensure!(
            format == Some(i64::from(FORMAT)),
            "{}: unsupported format {format:?}; this version reads format {FORMAT}",
            path.display()
        );
        // `check` applies only to new clusters: this one may have grown or shrunk since.
        let read: Self = toml::from_str(&text).with_context(|| path.display().to_string())?;
        Ok(Some(read))
    }

    /// Writes the description durably.
    ///
    /// # Errors
    /// When the folder cannot be written.
    pub(crate) fn write(&self, layout: &Layout) -> Result<()> {
        let text = toml::to_string(self).context("cannot encode cluster.toml")?;
        let text = format!("# What this cluster is. Written by `enfilade`; do not edit.\n{text}");
        files::replace(&layout.description(), text.as_bytes(), Secrecy::Public)
    }

    /// Describes a new cluster, with defaults for absent flags.
    ///
    /// # Errors
    /// When the topology cannot hold the profile.
    pub(crate) fn new(requested: TopologyFlags, cluster: ClusterId, env: &Env) -> Result<Self> {
        let (k, m) = PROFILE_DEFAULT;
        let profile = requested.profile.map_or_else(|| Profile::new(k, m), Ok)?;
        ensure!(
            requested
                .drive_capacity
                .is_none_or(|size| size >= DRIVE_CAPACITY_MIN),
            "--drive-capacity must be at least {DRIVE_CAPACITY_MIN}"
        );
        let mut new = Self {
            format: FORMAT,
            cluster,
            incarnation: incarnation::first(),
            profile,
            processes: requested.processes,
            enclosures: requested.enclosures.unwrap_or(ENCLOSURES_DEFAULT),
            drives: requested.drives.unwrap_or(DRIVES_DEFAULT),
            chains: requested.chains.unwrap_or(CHAINS_DEFAULT),
            born: false,
            drive_bytes: requested.drive_capacity.map(ByteSize::get),
            removed: Vec::new(),
            members: Vec::new(),
        };
        for index in 0..new.enclosures {
            let id = EnclosureId::new(index + 1);
            let chain = ChainId::new(index % new.chains.max(1) + 1);
            new.members.push(Member::new(id, chain, new.drives, env));
        }
        new.check()?;
        for member in crate::up::plan::replicas(&new) {
            new.members
                .iter_mut()
                .filter(|m| m.id == member)
                .for_each(|m| m.meta = true);
        }
        Ok(new)
    }

    /// Checks that the flags match the existing cluster.
    ///
    /// # Errors
    /// When any flag conflicts; the error lists them all.
    pub(crate) fn check_flags(&self, requested: TopologyFlags) -> Result<()> {
        let mut conflicts = Vec::new();
        let now = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        if let Some(n) = requested
            .enclosures
            .filter(|n| *n != self.enclosures && *n != now)
        {
            conflicts.push(format!("--enclosures {n} (it has {now})"));
        }
        if let Some(n) = requested.drives.filter(|n| *n != self.drives) {
            conflicts.push(format!("--drives {n} (it has {})", self.drives));
        }
        if let Some(n) = requested.chains.filter(|n| *n != self.chains) {
            conflicts.push(format!("--chains {n} (it has {})", self.chains));
        }
        if let Some(profile) = requested.profile.filter(|profile| *profile != self.profile) {
            conflicts.push(format!("--profile {profile} (it has {})", self.profile));
        }
        if let Some(size) = requested.drive_capacity
            && Some(size.get()) != self.drive_bytes
        {
            conflicts.push(format!(
                "--drive-capacity {size} (its drives have a different capacity)"
            ));
        }
        if requested.processes && !self.processes {
            conflicts.push("--processes (it was created to run in one process)".to_owned());
        }
        if conflicts.is_empty() {
            return Ok(());
        }
        bail!(
            "the folder holds cluster {}, which conflicts with these flags: {}; omit them, grow \
             the cluster with `enfilade enclosure add`, or choose another folder with --data",
            self.cluster,
            conflicts.join(", ")
        )
    }

    /// Checks that the topology can hold the profile.
    fn check(&self) -> Result<()> {
        let drives: usize = self.members.iter().map(|member| member.drives.len()).sum();
        let Self {
            profile,
            enclosures,
            chains,
            ..
        } = self;
        ensure!(
            drives >= profile.width(),
            "profile {profile} needs {} drives or more, but {enclosures} enclosures with {} each \
             have {drives}",
            profile.width(),
            self.drives,
        );
        ensure!(
            drives > profile.k(),
            "profile {profile} needs {} drives",
            profile.ack_floor()
        );
        ensure!(
            chains <= enclosures,
            "{chains} chains need at least {chains} enclosures"
        );
        Ok(())
    }

    /// The next enclosure id that has never been used.
    pub(crate) fn next_id(&self) -> EnclosureId {
        let given = self.members.iter().map(|member| member.id);
        let last = given.chain(self.removed.iter().copied()).max();
        last.map_or(EnclosureId::new(1), EnclosureId::next)
    }

    /// The total number of drives.
    pub(crate) fn drive_count(&self) -> usize {
        self.members.iter().map(|member| member.drives.len()).sum()
    }

    /// The drive folders that exist, including those of drives that were added or moved.
    pub(crate) fn drive_folders(&self, layout: &Layout) -> Vec<PathBuf> {
        catalog::shelved_drives(self.members.iter().map(|member| layout.shelf(member.id)))
    }

    /// The chain with the fewest enclosures; ties go to the lowest id.
    pub(crate) fn shortest_chain(&self) -> ChainId {
        let length = |chain: &u32| {
            self.members
                .iter()
                .filter(|member| member.chain.get() == *chain)
                .count()
        };
        ChainId::new((1..=self.chains.max(1)).min_by_key(length).unwrap_or(1))
    }
}

impl Member {
    /// A new enclosure with new drives.
    pub(crate) fn new(id: EnclosureId, chain: ChainId, drives: u32, env: &Env) -> Self {
        let draw = |_| DriveId::new(env.random.next_u128());
        Self {
            id,
            chain,
            meta: false,
            joined: false,
            drives: (0..drives).map(draw).collect(),
        }
    }
}

mod profile_text {
    use enfilade_placement::Profile;
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(profile: &Profile, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(profile)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Profile, D::Error> {
        String::deserialize(from)?
            .parse()
            .map_err(de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new(requested: TopologyFlags) -> Result<Description> {
        Description::new(requested, ClusterId::new(7), &Env::seeded(1))
    }

    #[test]
    fn a_description_reads_back() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        assert_eq!(Description::read(&layout).unwrap(), None);
        let mut made = new(TopologyFlags {
            chains: Some(2),
            ..TopologyFlags::default()
        })
        .unwrap();
        made.born = true;
        made.write(&layout).unwrap();
        assert_eq!(Description::read(&layout).unwrap(), Some(made));
    }

    #[test]
    fn enclosures_go_round_the_chains() {
        let made = new(TopologyFlags {
            chains: Some(3),
            ..TopologyFlags::default()
        })
        .unwrap();
        let chains: Vec<u32> = made.members.iter().map(|m| m.chain.get()).collect();
        assert_eq!(chains, [1, 2, 3, 1, 2, 3]);
        assert_eq!(made.shortest_chain(), ChainId::new(1));
    }

    #[test]
    fn a_profile_that_the_drives_cannot_hold_is_refused_with_the_numbers() {
        let wide = TopologyFlags {
            profile: Some("8+3".parse().unwrap()),
            ..TopologyFlags::default()
        };
        assert!(new(wide).is_ok(), "24 drives");
        let few = TopologyFlags {
            enclosures: Some(2),
            drives: Some(2),
            ..wide
        };
        let error = new(few).unwrap_err().to_string();
        assert!(
            error.contains("needs 11 drives") && error.contains("have 4"),
            "{error}"
        );
        let chains = new(TopologyFlags {
            chains: Some(7),
            ..TopologyFlags::default()
        })
        .unwrap_err();
        assert!(chains.to_string().contains("7 chains"), "{chains}");
    }

    #[test]
    fn flags_that_say_otherwise_are_all_named() {
        let made = new(TopologyFlags::default()).unwrap();
        made.check_flags(TopologyFlags::default()).unwrap();
        made.check_flags(TopologyFlags {
            enclosures: Some(6),
            drives: Some(4),
            ..TopologyFlags::default()
        })
        .unwrap();
        let other = TopologyFlags {
            enclosures: Some(7),
            profile: Some("2+1".parse().unwrap()),
            processes: true,
            ..TopologyFlags::default()
        };
        let error = made.check_flags(other).unwrap_err().to_string();
        for part in [
            "--enclosures 7 (it has 6)",
            "--profile 2+1 (it has 4+2)",
            "--processes",
        ] {
            assert!(error.contains(part), "{error}");
        }
    }

    #[test]
    fn the_id_of_an_enclosure_that_was_removed_is_not_given_again() {
        let mut made = new(TopologyFlags::default()).unwrap();
        assert_eq!(made.next_id(), EnclosureId::new(7));
        let last = made.members.pop().unwrap();
        made.removed.push(last.id);
        assert_eq!(made.next_id(), EnclosureId::new(7));
    }

    #[test]
    fn a_newer_format_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::new(folder.path());
        std::fs::write(layout.description(), "format = 9\nnews = true\n").unwrap();
        let error = Description::read(&layout).unwrap_err().to_string();
        assert!(error.contains("format Some(9)"), "{error}");
    }
}
