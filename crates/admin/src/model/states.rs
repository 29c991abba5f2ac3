//! The states that the admin API reports. In JSON and in text, each is its name in lower case.

use enfilade_meta::api::moves::Reason;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Defines enums. The first variant of each is its default.
macro_rules! states {
    ($($(#[$doc:meta])* $name:ident { $($variants:tt)* })*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
        #[derive(Serialize, Deserialize, ToSchema)]
        #[serde(rename_all = "lowercase")]
        pub enum $name {
            #[default]
            $($variants)*
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(&crate::status::word(self))
            }
        }
    )*};
}

/// Converts a stored state, whose JSON differs, to the variant of the same name.
macro_rules! from_stored {
    ($stored:ty => $name:ident: $($variant:ident),*) => {
        impl From<$stored> for $name {
            fn from(stored: $stored) -> Self {
                type Stored = $stored;
                match stored {
                    $(Stored::$variant => Self::$variant,)*
                }
            }
        }
    };
}

states! {
    /// The state of an enclosure, according to the metadata service.
    EnclosureStatus {
        Up,
        Suspect,
        Down,
        Out,
    }

    /// The state of a drive. It is `unreachable` while its enclosure is down, and `unreported` if
    /// its node does not report it.
    DriveStatus {
        Healthy,
        Slow,
        Full,
        Failing,
        Gone,
        Foreign,
        Returned,
        Replaced,
        Unreachable,
        Unreported,
    }

    /// The state of a volume.
    VolumeStatus {
        Open,
        Suspended,
        Sealing,
        Sealed,
        Retired,
    }

    /// The room on a metadata device. From 85 % it is `tight`: small objects go to the drives. From
    /// 90 % it is `full`: writes are refused.
    DeviceRoom {
        Ample,
        Tight,
        Full,
    }

    /// A role of a process.
    RoleKind {
        Meta,
        Node,
        Gateway,
    }

    /// A port of an enclosure. Only `doctor` probes the admin port.
    Port {
        Admin,
        Data,
        Metadata,
    }

    /// The state of a master key. A retired key only decrypts.
    KeyState {
        Pending,
        Active,
        Retired,
    }

    /// The reason for the move of a shard.
    MoveReason {
        Repair,
        Drain,
        Spread,
        Rebalance,
    }

    /// The stage of a move. In `check`, the shard has moved, and is checked for deleted objects.
    MoveStage {
        Make,
        Check,
    }

    /// The state of spilling.
    SpillState {
        Off,
        Idle,
        Spilling,
        Blocked,
    }

    /// The place of the data of a version.
    ObjectState {
        Resident,
        Premigrated,
        Migrated,
        Restoring,
        Restored,
        Importing,
        Lost,
    }

    /// The kind of place that holds a copy.
    CopyKind {
        Local,
        Tier,
        Source,
        Replica,
    }

    /// The state of a copy.
    CopyStatus {
        Stored,
        Pending,
        Verified,
        Damaged,
        Completed,
        Failed,
    }
}

from_stored!(enfilade_placement::EnclosureState => EnclosureStatus: Up, Suspect, Down, Out);
from_stored!(enfilade_placement::DriveState => DriveStatus:
    Healthy, Slow, Full, Failing, Gone, Foreign, Returned, Replaced);
from_stored!(enfilade_placement::VolumeState => VolumeStatus:
    Open, Suspended, Sealing, Sealed, Retired);
from_stored!(enfilade_meta::api::device::FillLevel => DeviceRoom: Ample, Tight, Full);
from_stored!(Reason => MoveReason: Repair, Drain, Spread, Rebalance);
from_stored!(enfilade_meta::api::moves::Stage => MoveStage: Make, Check);
