//! Downloads the pieces on the backup tier in turn, and compares them with the files on the drives.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use enfilade_crypto::DataKey;
use enfilade_meta::backup::changes::intact_len;
use enfilade_meta::backup::file::piece_context;
use enfilade_meta::env;
use enfilade_remote::{RemoteError, TierStore};

use super::{PIECE_BYTES, Pieces, read_at};

/// The pieces and the bytes that are downloaded in each interval. A provider charges for both: with
/// hourly backups, these cost up to 46 GB and 370,000 requests a month.
const BUDGET: (u64, u64) = (512, 64 << 20);

#[derive(Default)]
pub(super) struct Verifier {
    /// The rest of the [`BUDGET`].
    budget: (u64, u64),
    /// The number and the length of the pieces of each file that this pass has verified.
    verified: BTreeMap<String, (u64, u64)>,
}

impl Verifier {
    /// Begins an interval.
    pub(super) const fn allow(&mut self) {
        self.budget = BUDGET;
    }

    const fn has_budget(&self) -> bool {
        self.budget.0 > 0 && self.budget.1 > 0
    }

    /// Ends a round over all files. If the budget has sufficed, the next pass starts again.
    pub(super) fn end_round(&mut self) {
        if self.has_budget() {
            *self = Self::default();
        }
    }

    /// Continues with a file. A wrong piece and all later ones are marked to be uploaded again.
    pub(super) async fn check(
        &mut self,
        (store, key): (&TierStore, Option<&DataKey>),
        (object, path): (&str, &Path),
        sent: &mut Pieces,
    ) -> Result<()> {
        let (mut number, mut at) = self.verified.get(object).copied().unwrap_or_default();
        while number < sent.count && self.has_budget() {
            let name = format!("{object}/{number}");
            let stored = match store.get_bytes(&name, 2 * PIECE_BYTES as usize).await {
                Err(RemoteError::NotFound(_)) => Vec::new(),
                stored => stored?.to_vec(),
            };
            self.budget = (
                self.budget.0 - 1,
                self.budget.1.saturating_sub(stored.len() as u64),
            );
            let (key, path) = (key.cloned(), path.to_owned());
            let compare = move || {
                let plain = match key {
                    Some(key) => key.open(&piece_context(Path::new(&name)), &stored).ok()?,
                    None => stored,
                };
                let len = plain.len() as u64;
                // If the drive's copy is the damaged one, that on the tier must stay.
                let is_right = read_at(&path, at, len).is_ok_and(|own| own == plain)
                    || intact_len(&path) < at + len;
                (is_right && len > 0).then_some(len)
            };
            let Some(len) = env::spawn_blocking(compare).await? else {
                tracing::warn!(object, number, "a piece on the backup tier is corrupt");
                sent.strays.splice(..0, number..sent.count);
                (sent.count, sent.bytes) = (number, at);
                break;
            };
            (number, at) = (number + 1, at + len);
            self.verified.insert(object.to_owned(), (number, at));
        }
        Ok(())
    }
}
