//! The steps of a recovery that the members of a pack take together.

use enfilade_meta::api::key::{KEY_LEN_MAX, ObjectKey};
use enfilade_placement::Stamp;
use enfilade_remote::RemoteError;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::Recovery;
use crate::jobs::JobError;
use crate::store::tier::is_ours;
use crate::store::tier::pack::{self, Folder, Part};
use crate::tasks::tiering::inventory::{IN_FLIGHT, ListedCopy, reference};
use crate::tasks::tiering::members::Reading;

impl Recovery<'_> {
    /// Sets [`ListedCopy::is_unreleased`], in the order of `Releases::explain`: the records, the
    /// queue, the tombstones and the index. Only a reference can be released, so the result holds
    /// until the member is imported.
    pub(super) async fn find_unreleased(
        &self,
        mut members: Vec<ListedCopy>,
    ) -> Result<Vec<ListedCopy>, JobError> {
        let Some((pack, _)) = members.first().and_then(|first| pack::member(&first.name)) else {
            return Ok(members);
        };
        let unreferenced = self.unreferenced(&members).await?;
        if unreferenced.is_empty() {
            return Ok(members);
        }
        self.releases.refresh(self.task.store()).await?;
        let folder = Folder::list(self.tier_store, pack).await?;
        match self.tier_store.head(&Part::Index.object(pack)).await {
            Err(RemoteError::NotFound(_)) => return Ok(members),
            found => drop(found?),
        }
        for index in unreferenced {
            let member = &mut members[index];
            let has_tombstone = (member.id.slot).is_some_and(|it| folder.released.contains(it));
            member.is_unreleased = !self.releases.contains(member).await && !has_tombstone;
        }
        Ok(members)
    }

    /// The indexes of the inherited members that no record names, in buckets from before this run.
    async fn unreferenced(&self, members: &[ListedCopy]) -> Result<Vec<usize>, JobError> {
        let store = self.task.store();
        let (root, created) = (store.view.root(), self.created.lock().await);
        let subject = |(index, member): (usize, &ListedCopy)| {
            let manifest = member.indexed.as_ref().filter(|_| !member.has_tombstone)?;
            let bucket = self.descriptions.bucket(&root, &manifest.bucket)?;
            let is_wanted = !created.contains(&bucket.name)
                && (1..=KEY_LEN_MAX).contains(&manifest.key.len())
                && !is_ours(store, self.job.tier, &member.name);
            let at = || ObjectKey::new(bucket.id, manifest.key.as_str());
            is_wanted.then(|| (index, at(), manifest.stamp, member.name.clone()))
        };
        let subjects = Vec::from_iter(members.iter().enumerate().filter_map(subject));
        drop(created);
        let look_up = |(index, at, stamp, name): (usize, ObjectKey, Stamp, String)| async move {
            let state = reference(store, &at, stamp, &name).await?;
            Ok::<_, JobError>(state.is_none().then_some(index))
        };
        let found = stream::iter(subjects).map(look_up).buffered(IN_FLIGHT);
        let found: Vec<_> = found.boxed().try_collect().await?;
        Ok(found.into_iter().flatten().collect())
    }

    /// Whether a copy is a member that its pack has shown not to be deleted, during this run.
    pub(super) async fn is_live_member(&self, name: &str) -> Result<bool, JobError> {
        let examine = |pack| async move {
            let reading = Reading::of(self.tier_store, pack).await?;
            Ok(Some((reading.unchanged_slots().collect(), ())))
        };
        Ok(self.live.redeem(name, examine).await?.is_some())
    }
}
