//! The redundancy of stripes, which the ledger lowers beyond that of their volumes (PROTOCOLS 22).

use enfilade_meta::api::damage::{rows_of, spare};
use enfilade_meta::api::root::{LedgerRange, LedgerRow};
use enfilade_meta::api::{MetadataClient, Result};
use enfilade_placement::health::{Health, health};
use enfilade_placement::{Topology, Volume};

/// Reads the volumes of the first `limit` rows of the ledger, and all their rows. After a restore
/// every shard has a row, so the whole ledger is too long for a status.
pub(super) async fn read(
    metadata: &dyn MetadataClient,
    limit: usize,
) -> Result<(Vec<Volume>, Vec<LedgerRow>)> {
    let mut rows = metadata.ledger(limit).await?;
    let mut ids = Vec::from_iter(rows.iter().map(|row| row.volume));
    ids.dedup();
    if ids.is_empty() {
        return Ok((Vec::new(), rows));
    }
    let volumes = metadata.volumes(&ids).await?;
    if let Some(last) = volumes.last().filter(|_| rows.len() >= limit) {
        rows.retain(|row| row.volume < last.id);
        rows.extend(rows_of(metadata, &[last]).await?);
    }
    Ok((volumes, rows))
}

/// Totals over the volumes that have ledger rows and at least k members.
#[derive(Debug, Default)]
pub(super) struct Stripes {
    /// Volumes with a stripe that has too few fragments.
    pub(super) unreadable: usize,
    /// Those volumes, as their members alone would classify them.
    pub(super) by_members: Health,
    /// Other volumes that may have one, because the losses of some shards are unknown.
    pub(super) in_doubt: usize,
    /// The further fragments that the weakest stripe can lose.
    pub(super) least_spare: Option<usize>,
}

impl Stripes {
    pub(super) fn of(topology: &Topology, volumes: &[Volume], ledger: &[LedgerRow]) -> Self {
        let known = ledger.iter().filter(|row| row.what != LedgerRange::Whole);
        let (known, mut sum) = (Vec::from_iter(known.cloned()), Self::default());
        let has_members = |volume: &&Volume| spare(topology, volume, &[]).is_some();
        let mut unreadable = Vec::new();
        for volume in volumes.iter().filter(has_members) {
            let left = spare(topology, volume, &known);
            match left {
                None => unreadable.push(volume),
                Some(_) => sum.in_doubt += usize::from(spare(topology, volume, ledger).is_none()),
            }
            sum.least_spare = sum.least_spare.into_iter().chain([left.unwrap_or(0)]).min();
        }
        sum.unreadable = unreadable.len();
        sum.by_members = health(topology, unreadable);
        sum
    }
}

#[cfg(test)]
mod tests {
    use enfilade_meta::api::memory::MemoryMetadata;
    use enfilade_meta::api::root::{Addresses, BootstrapParams, RootCommand, RootReply};
    use enfilade_meta::env::Env;
    use enfilade_placement::{
        ChainId, ClusterId, DriveId, EnclosureId, Generation, Profile, RequestId,
    };

    use super::*;

    /// Three volumes, each of whose three members has a row.
    async fn damaged() -> MemoryMetadata {
        let (profile, env) = (Profile::new(2, 1).unwrap(), Env::real());
        let params = BootstrapParams {
            cluster: ClusterId::new(1),
            profile,
            volume_target: 1 << 30,
            open_volumes: 3,
            replicas: vec![EnclosureId::new(1)],
        };
        let metadata = MemoryMetadata::born(params, env.clone());
        let root = async |command| {
            let request = RequestId::new(env.random.next_u128());
            metadata.root(request, command).await.unwrap().unwrap()
        };
        let join = RootCommand::JoinEnclosure {
            id: None,
            chain: ChainId::new(1),
            addresses: Addresses::default(),
        };
        let RootReply::Enclosure(enclosure) = root(join).await else {
            panic!("no enclosure")
        };
        let drives = [1, 2, 3].map(DriveId::new);
        for (slot, drive) in (0..).zip(drives) {
            let attach = RootCommand::AttachDrive {
                drive,
                enclosure,
                slot,
                capacity: 1 << 40,
                generation: Generation::new(0),
            };
            root(attach).await;
        }
        for _ in 0..3 {
            let open = RootCommand::OpenVolume {
                profile,
                members: drives.map(Some).into(),
                violation: true,
            };
            let RootReply::Volume(volume) = root(open).await else {
                panic!("no volume")
            };
            let row = |member| LedgerRow {
                volume: volume.id,
                member,
                what: LedgerRange::Whole,
            };
            root(RootCommand::ReportFaults((0..3).map(row).collect())).await;
        }
        metadata
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_never_cuts_the_rows_of_a_volume() {
        let metadata = damaged().await;
        let all = metadata.ledger(100).await.unwrap();
        for limit in 1..=10 {
            let (volumes, rows) = read(&metadata, limit).await.unwrap();
            assert_eq!(volumes.len(), limit.div_ceil(3).min(3));
            assert_eq!(rows, all[..volumes.len() * 3]);
        }
    }
}
