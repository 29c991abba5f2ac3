//! Safety checks for drain and removal plans.

use super::Plan;

/// The reason for rejecting a drain or removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The remaining drives would exceed the fill limit (PROTOCOLS 15).
    #[error("{bytes} bytes fit on no other drive below the fill limit: add drives or delete data")]
    NoRoom {
        /// The excess bytes.
        bytes: u64,
    },
    /// Too few drives with free space remain for some volume's members.
    #[error("{members} volume members have no target drive: add drives first")]
    TooFewDrives {
        /// Members that would have to stay.
        members: usize,
    },
    /// Some volumes would no longer survive the loss of one enclosure.
    #[error(
        "{volumes} volumes would no longer survive the loss of one enclosure: add an enclosure"
    )]
    OneEnclosureLoses {
        /// The number of such volumes.
        volumes: usize,
    },
}

impl Plan {
    /// Checks that executing this plan and removing the drained drives preserves the current
    /// guarantees. Do not apply this check to plans that repair or add capacity.
    ///
    /// # Errors
    /// The first guarantee that the plan would break.
    pub const fn allowed(&self) -> Result<(), Refusal> {
        let summary = &self.summary;
        let (before, after) = summary.violations;
        if summary.overflow_bytes > 0 {
            let bytes = summary.overflow_bytes;
            return Err(Refusal::NoRoom { bytes });
        }
        if summary.unplaced > 0 {
            let members = summary.unplaced;
            return Err(Refusal::TooFewDrives { members });
        }
        match after
            .one_enclosure_loses
            .saturating_sub(before.one_enclosure_loses)
        {
            0 => Ok(()),
            volumes => Err(Refusal::OneEnclosureLoses { volumes }),
        }
    }
}
