//! Storage classes, and the labels that form pools of drives.

use enfilade_core::api::class::Compression;
use enfilade_placement::DriveId;
use enfilade_placement::intent::ClassIntent;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::model::foreign;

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
    #[schema(value_type = foreign::Compression)]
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
    /// An upper bound on the raw bytes that the conversion would free.
    pub saved_bytes: u64,
    /// The commands to run. They cover only the first buckets of a class that has many.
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
    #[schema(value_type = Option<foreign::Compression>)]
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
    #[schema(value_type = Option<foreign::Compression>)]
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
