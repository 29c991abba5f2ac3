//! Storage classes, and the labels that form pools of drives.

use std::fmt;

use enfilade_host::plural::counted;
use enfilade_meta::api::class::Compression;
use enfilade_placement::DriveId;
use enfilade_placement::intent::ClassIntent;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::jobs::Job;

/// The storage classes and pools.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClassList {
    /// `STANDARD`, then the others by name.
    pub classes: Vec<ClassInfo>,
    pub pools: Vec<PoolInfo>,
    pub suggestions: Vec<ClassSuggestion>,
}

/// A storage class, judged against the present hardware.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClassInfo {
    pub name: String,
    /// The erasure code, `k+m`.
    pub profile: String,
    /// The ratio of raw to stored bytes.
    pub overhead: f64,
    /// The label of its drives; `null` if it uses all drives.
    pub pool: Option<String>,
    pub compression: Compression,
    pub intent: Intent,
    /// The number of enclosures whose loss every object of the class survives.
    pub survives_enclosures: usize,
    /// The estimated annual durability when the drives are full.
    pub nines: f64,
    /// The number of its drives that are present and not being drained.
    pub drives: usize,
    /// The number of enclosures that have such a drive.
    pub enclosures: usize,
    /// The object bytes that those drives would hold if the class had them to itself.
    pub usable_bytes: u64,
    /// The object bytes that can still be written.
    pub available_bytes: u64,
    /// An upper bound on the object bytes in volumes of its profile and pool. Deleted data counts
    /// until its volume is retired.
    pub stored_bytes: u64,
    /// Whether it has enough drives and space to take writes.
    pub writable: bool,
    /// Whether it meets its intent and has a drive for every fragment.
    pub meets_intent: bool,
    /// The reasons why it is not writable or does not meet its intent.
    pub problems: Vec<String>,
    /// Further limits on its protection.
    pub notes: Vec<String>,
    /// The buckets that have it as their class.
    pub buckets: Vec<String>,
    /// Whether it was removed. It is listed while volumes that only it used hold data.
    pub removed: bool,
    /// Whether it stores the buckets that name no class. Clients see it as `STANDARD`.
    pub default: bool,
}

/// The losses that leave every object readable. Each applies by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
pub struct Survival {
    /// The number of drives that may be lost at once.
    pub drives: usize,
    /// The number of enclosures that may be lost at once, with their metadata replicas.
    pub enclosures: usize,
    /// Whether any one chain may be cut.
    pub chain_cut: bool,
}

impl fmt::Display for Survival {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let drives = counted(self.drives, "drive", "drives");
        let enclosures = counted(self.enclosures, "enclosure", "enclosures");
        let cut = if self.chain_cut {
            ", or a cut chain"
        } else {
            ""
        };
        write!(f, "{drives} or {enclosures}{cut}")
    }
}

/// Free space that the default class cannot fill, because its volumes need other enclosures too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Stranded {
    /// Raw bytes.
    pub bytes: u64,
    /// The enclosures that have most of it.
    pub enclosures: Vec<u32>,
    /// The way to make it usable.
    pub remedy: String,
}

/// `POST /admin/v1/widen`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WidenClass {
    /// `k+m`. By default, the one that gives the most usable space and lowers no tolerance.
    pub profile: Option<String>,
    /// The name of the new class. By default it is `WIDE`, or an existing class with the profile.
    pub name: Option<String>,
    /// Returns the effect, and changes nothing.
    pub dry_run: bool,
    /// Accepts a `profile` that lowers a tolerance or the usable space.
    pub force: bool,
}

/// The change of the default class.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Widening {
    pub before: ClassOutlook,
    pub after: ClassOutlook,
    /// The number of buckets that are converted.
    pub buckets: usize,
    /// An upper bound on the object bytes that are written again.
    pub rewrite_bytes: u64,
    /// The conversion; `null` in a dry run.
    pub job: Option<Job>,
}

/// The figures of a class that has the drives to itself, and has filled them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClassOutlook {
    pub class: String,
    /// The erasure code, `k+m`.
    pub profile: String,
    /// The object bytes that fit.
    pub usable_bytes: u64,
    pub survives: Survival,
    /// The estimated annual durability.
    pub nines: f64,
    /// The hours from the loss of a drive to the end of its rebuild.
    pub drive_rebuild_hours: f64,
    /// The same for the largest enclosure.
    pub enclosure_rebuild_hours: f64,
}

/// The intent of a class. A field is `null` if it is not demanded.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Intent {
    pub survive_enclosures: Option<u8>,
    pub nines: Option<u8>,
    pub max_overhead: Option<f64>,
}

impl From<ClassIntent> for Intent {
    fn from(intent: ClassIntent) -> Self {
        Self {
            survive_enclosures: intent.survive_enclosures,
            nines: intent.nines,
            max_overhead: intent.max_overhead_permille.map(|max| f64::from(max) / 1e3),
        }
    }
}

/// The drives that have one label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PoolInfo {
    pub label: String,
    /// The number of drives, not counting replaced ones.
    pub drives: usize,
    /// The number of enclosures that have such a drive.
    pub enclosures: usize,
    /// The capacity of the drives.
    pub raw_bytes: u64,
    /// The space in use on them, by all classes.
    pub used_bytes: u64,
}

/// A conversion that would save space and keep the protection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ClassSuggestion {
    /// The class to convert from.
    pub class: String,
    /// The wider erasure code.
    pub profile: String,
    /// The raw bytes that the conversion would free, estimated from the mean size of objects.
    pub saved_bytes: u64,
    /// The object bytes that the drives hold with the present profile.
    pub usable_bytes_before: u64,
    /// The same with the wider one.
    pub usable_bytes_after: u64,
    /// The commands to run. For a class other than the default, they cover only its first buckets.
    pub commands: Vec<String>,
}

/// `POST /admin/v1/classes`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddClass {
    pub name: String,
    /// `k+m`. By default it follows from the intent, or else is the cluster's.
    pub profile: Option<String>,
    /// A drive label.
    pub pool: Option<String>,
    pub survive_enclosures: Option<u8>,
    pub nines: Option<u8>,
    pub max_overhead: Option<f64>,
    pub compression: Option<Compression>,
    /// Returns the class without adding it.
    pub dry_run: bool,
}

/// `POST /admin/v1/classes/NAME`. Absent fields keep their values.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetClass {
    pub survive_enclosures: Option<u8>,
    pub nines: Option<u8>,
    pub max_overhead: Option<f64>,
    /// Drops the parts of the intent that the request does not give.
    pub clear_intent: bool,
    pub compression: Option<Compression>,
}

/// `POST /admin/v1/labels`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetLabel {
    /// `null` removes the label. The field is required, so that an omission removes nothing.
    #[serde(deserialize_with = "Option::deserialize")]
    #[schema(required)]
    pub label: Option<String>,
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    pub drives: Vec<DriveId>,
    /// Enclosures whose drives all get the label. Drives that are added later do not.
    #[serde(default)]
    pub enclosures: Vec<u32>,
    /// Proceeds even if a class loses drives that it needs.
    #[serde(default)]
    pub force: bool,
}

/// The drives whose label was set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LabelledDrives {
    pub label: Option<String>,
    #[schema(value_type = Vec<String>)]
    pub drives: Vec<DriveId>,
    pub warnings: Vec<String>,
}
