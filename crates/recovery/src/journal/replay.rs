//! Gives a restored cluster the entries of a drive's journal. Partitions keep the newest entry of
//! each version, so the drives replay independently, and an interrupted replay is repeated.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::journal::{JournalOp, Location};
use enfilade_meta::api::root::RootCommand;
use enfilade_meta::backup::journal::{Frame, Frames, Journal};
use enfilade_meta::client::documents::DocumentCache;
use enfilade_placement::{PartitionId, RequestId, Volume};

use super::DriveJournal;
use super::documents::{KINDS_AND_ORIGINS, Targets};

impl DriveJournal {
    /// Replays the journal, unless that was done. The drive reports its shards only afterwards.
    pub(super) async fn replay(&self) -> Result<()> {
        let incarnation = self.worker.view().incarnation;
        let list = move |journal: &Journal| match journal.awaits_replay(incarnation) {
            true => Ok(Some(journal.files()?)),
            false => Ok(None),
        };
        let Some(mut segments) = self.blocking(list).await? else {
            return Ok(());
        };
        segments.retain(|file| Journal::incarnation_of(file).is_some());
        let (mut targets, mut entries) = (Targets::default(), 0usize);
        for segment in segments {
            let mut frames = self.blocking(move |_| Ok(Frames::open(&segment)?)).await?;
            loop {
                let read = move |_: &Journal| Ok((frames.next(), frames));
                let (frame, rest) = self.blocking(read).await?;
                frames = rest;
                match frame {
                    Some(Frame::Documents(documents)) => targets.learn(documents),
                    Some(Frame::Volumes(volumes)) => self.adopt(volumes).await?,
                    Some(Frame::Locations(locations)) => {
                        if entries == 0 {
                            // Even without a volume, this raises the level of an older backup.
                            self.adopt(Vec::new()).await?;
                        }
                        entries += locations.len();
                        locations.iter().for_each(|one| targets.need(one));
                        self.reattach(locations).await?;
                    }
                    None => break,
                }
            }
        }
        if entries > 0 {
            self.add_documents(&targets).await?;
        }
        let mark = move |journal: &Journal| Ok(journal.mark_replayed(incarnation)?);
        self.blocking(mark).await?;
        tracing::info!(drive = %self.engine.id(), entries, "replayed the move journal");
        Ok(())
    }

    /// Stores the documents of the targets. Other drives do so at the same time.
    async fn add_documents(&self, targets: &Targets) -> Result<()> {
        let cache = DocumentCache::of_kinds(self.worker.metadata.clone(), KINDS_AND_ORIGINS);
        let decide = |documents: Arc<Documents>| {
            let edits = targets.edits(&documents, self.worker.view().incarnation);
            ready(Ok((edits, ())))
        };
        cache.update(&self.worker.env, decide).await
    }

    async fn adopt(&self, volumes: Vec<Volume>) -> Result<()> {
        let request = RequestId::new(self.worker.env.random.next_u128());
        let command = RootCommand::AdoptVolumes(volumes);
        self.worker.metadata.root(request, command).await??;
        Ok(())
    }

    /// Sends each location to the partition that has its key in the backup.
    async fn reattach(&self, locations: Vec<Location>) -> Result<()> {
        let view = self.worker.view();
        let mut batches: BTreeMap<PartitionId, Vec<Location>> = BTreeMap::new();
        for location in locations {
            let partition = view.partition_of(location.at.row_prefix().as_bytes());
            let partition = partition.context("the partitions are not known yet")?;
            batches.entry(partition.id).or_default().push(location);
        }
        drop(view);
        for (partition, batch) in batches {
            let work = self.worker.metadata.work();
            work.journal(partition, JournalOp::Replay(batch)).await??;
        }
        Ok(())
    }
}
