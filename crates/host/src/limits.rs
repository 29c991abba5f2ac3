//! Per-process limits that an operator can set: memory, rates, queues and open files.
//!
//! Each crate owns its defaults. [`table`] names, bounds and describes the limits, and generates
//! the table in docs/reference/settings.md. All limits are validated before anything is opened.

mod machine;
mod shares;
mod table;
mod unit;

use std::collections::BTreeMap;
use std::sync::OnceLock;

use anyhow::{Context as _, Result, ensure};
use enfilade_cluster::settings::Settings as MetaSettings;
use enfilade_gateway::settings::{PathSettings, ViewSettings};
use enfilade_placement::units::ByteSize;
use enfilade_storage_node::pool;
use enfilade_storage_node::settings::Settings as NodeSettings;
use serde::{Deserialize, Serialize};

use self::table::SETTINGS;
use self::unit::Unit;
use crate::parse;

pub use self::machine::available_memory;
pub use self::shares::Deployment;

/// The minimum metadata capacity: even an empty database takes several MiB.
const DEVICE_MIN: ByteSize = ByteSize::mib(64);

/// The limits that this process runs with.
static APPLIED: OnceLock<Limits> = OnceLock::new();

/// The settings of each component of a process.
#[derive(Debug, Clone)]
pub struct Limits {
    /// The bytes of memory that the defaults were derived from.
    pub memory: u64,
    /// The bytes of idle buffers that the process keeps for reuse.
    pub(crate) buffer_pool: u64,
    /// The metadata service.
    pub meta: MetaSettings,
    /// The drives.
    pub node: NodeSettings,
    /// The data path of the gateway.
    pub path: PathSettings,
    /// The gateway's view of the cluster.
    pub view: ViewSettings,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            memory: shares::BASE,
            buffer_pool: pool::IDLE_LIMIT as u64,
            meta: MetaSettings::default(),
            node: NodeSettings::default(),
            path: PathSettings::default(),
            view: ViewSettings::default(),
        }
    }
}

/// Unvalidated limits by name, from a configuration or from flags.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LimitOverrides(BTreeMap<String, Value>);

/// `"64 MiB"`, or a plain number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
enum Value {
    Number(u64),
    Text(String),
}

impl LimitOverrides {
    /// Collects `--limit` flags; the last one wins for a repeated name.
    pub fn of_flags(flags: &[(String, String)]) -> Self {
        let value = |(name, text): &(String, String)| (name.clone(), Value::Text(text.clone()));
        Self(flags.iter().map(value).collect())
    }

    /// Whether nothing is set.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl Limits {
    /// Applies overrides to the defaults for this machine.
    ///
    /// # Errors
    /// When a setting is unknown or invalid; the error states the allowed values.
    pub fn new(given: &LimitOverrides, deployment: Deployment) -> Result<Self> {
        Self::within(given, deployment, available_memory())
    }

    /// Like [`Self::new`], on a machine with this many bytes of memory.
    pub fn within(given: &LimitOverrides, deployment: Deployment, available: u64) -> Result<Self> {
        // The setting `memory` changes other defaults, so the overrides are applied twice.
        let detected = deployment.defaults(deployment.own_memory(available));
        let limits = deployment
            .defaults(detected.with(given)?.memory)
            .with(given)?;
        limits.check()?;
        for (name, value) in &given.0 {
            // A node must start with the configuration that it had before an upgrade.
            if let Value::Text(text) = value
                && let Err(cause) = check_rate(name, text)
            {
                tracing::warn!(name, cause, "a limit in the configuration is read as bytes");
            }
        }
        Ok(limits)
    }

    /// Applies the limits that hold for the whole process rather than for one of its components.
    pub fn apply_to_process(&self) {
        pool::set_idle_limit(usize::try_from(self.buffer_pool).unwrap_or(usize::MAX));
        APPLIED.get_or_init(|| self.clone());
    }

    /// The limits that were applied to this process, or else the defaults.
    pub fn of_process() -> Self {
        APPLIED.get().cloned().unwrap_or_default()
    }

    fn with(mut self, given: &LimitOverrides) -> Result<Self> {
        for (name, value) in &given.0 {
            let setting = SETTINGS.iter().find(|setting| setting.name == name);
            let setting = setting.with_context(|| {
                let known: Vec<_> = SETTINGS.iter().map(|setting| setting.name).collect();
                format!(
                    "limits: unknown setting '{name}'; valid settings are {}",
                    known.join(", ")
                )
            })?;
            let text = match value {
                Value::Number(number) => number.to_string(),
                Value::Text(text) => text.clone(),
            };
            let amount = setting.unit.parse(&text);
            let amount = amount.with_context(|| format!("limits: {name}"))?;
            let (least, most) = setting.bounds;
            ensure!(
                (least..=most).contains(&amount),
                "limits: {name} = '{text}' is out of bounds: allowed from {} to {}, default {} \
                 ({})",
                setting.unit.show(least),
                setting.unit.show(most),
                setting.default_text(),
                setting.note,
            );
            setting.set(&mut self, amount);
        }
        self.node.move_dead_grace = self.meta.keeper.garbage_grace;
        self.path.scrub_period = self.node.scrub_period;
        Ok(self)
    }

    /// Sets the capacity of the metadata device, and the reserve released when it is full
    /// (PROTOCOLS 8). `None` means the whole file system, and the default reserve.
    ///
    /// # Errors
    /// When the capacity is too small, or the reserve exceeds half of it.
    pub fn with_device(
        mut self,
        capacity: Option<ByteSize>,
        reserve: Option<ByteSize>,
    ) -> Result<Self> {
        let storage = &mut self.meta.storage;
        if let Some(reserve) = reserve {
            storage.reserve = reserve.get();
        }
        if let Some(capacity) = capacity {
            let (least, reserve) = (DEVICE_MIN, ByteSize::bytes(storage.reserve));
            ensure!(
                capacity >= least,
                "metadata device: capacity {capacity} is below the minimum of {least}"
            );
            ensure!(
                reserve.get() <= capacity.get() / 2,
                "metadata device: reserve {reserve} is more than half of the capacity {capacity}"
            );
            storage.capacity = Some(capacity.get());
        }
        Ok(self)
    }

    /// Checks the constraints between settings.
    fn check(&self) -> Result<()> {
        let storage = &self.meta.storage;
        ensure!(
            storage.write_buffers <= storage.block_cache,
            "limits: meta_write_buffers count against meta_cache, and must not exceed it"
        );
        ensure!(
            self.node.scrub_rate_min <= self.node.scrub_rate_max,
            "limits: scrub_rate_min must not exceed scrub_rate_max"
        );
        self.meta
            .validate()
            .context("invalid metadata service limits")?;
        self.node.validate().context("invalid drive limits")
    }
}

/// Parses `NAME=VALUE`.
pub fn named_value(text: &str) -> Result<(String, String), String> {
    let parts = text.split_once('=').filter(|(name, _)| !name.is_empty());
    let (name, value) = parts.ok_or_else(|| format!("'{text}' is not NAME=VALUE"))?;
    let name = name.trim();
    let value = value.trim();
    check_rate(name, value)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Checks the value of a limit that is a rate as every other flag does.
fn check_rate(name: &str, value: &str) -> Result<(), String> {
    let mut settings = SETTINGS.iter();
    match settings.any(|setting| setting.name == name && setting.unit == Unit::Rate) {
        true => parse::rate(value).map(drop),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_that_may_count_bits_is_refused_in_a_flag_and_kept_in_a_configuration() {
        let refusal = named_value("scrub_rate_max=100Mb/s").unwrap_err();
        assert!(refusal.contains("'100Mbit/s'"), "{refusal}");
        assert!(named_value("write_budget=512mb").is_ok());
        let read = |text| format!("{:?}", given(&[("scrub_rate_max", text)]).unwrap().node);
        assert_eq!(read("100Mb/s"), read("100MB/s"));
    }

    fn given(flags: &[(&str, &str)]) -> Result<Limits> {
        let owned = |(name, text): &(&str, &str)| ((*name).to_owned(), (*text).to_owned());
        let flags: Vec<_> = flags.iter().map(owned).collect();
        Limits::within(
            &LimitOverrides::of_flags(&flags),
            Deployment::Alone,
            1 << 30,
        )
    }

    #[test]
    fn what_is_given_is_set_and_the_rest_stays_as_it_is() {
        let limits = given(&[("drive_queue", "64 MiB"), ("scrub_period", "7d")]).unwrap();
        assert_eq!(limits.node.drive_queue.get(), 64 << 20);
        assert_eq!(limits.node.scrub_period.as_secs(), 7 * 86_400);
        let path = PathSettings {
            scrub_period: limits.node.scrub_period,
            ..PathSettings::default()
        };
        assert_eq!(limits.path, path);
        let limits = given(&[("garbage_grace", "2m")]).unwrap();
        assert_eq!(limits.node.move_dead_grace.as_secs(), 120);
        let read: LimitOverrides = toml::from_str("open_logs = 64\nindex_cache = '1GiB'").unwrap();
        let limits = Limits::new(&read, Deployment::Alone).unwrap();
        assert_eq!(
            (limits.node.open_logs, limits.node.index_cache.get()),
            (64, 1 << 30)
        );
    }

    /// PROTOCOLS 8.
    #[test]
    fn a_metadata_device_that_is_too_small_is_refused() {
        let device = |capacity, reserve| {
            let [capacity, reserve] = [capacity, reserve].map(|size: u64| ByteSize::mib(size));
            Limits::default().with_device(Some(capacity), Some(reserve))
        };
        let storage = device(4096, 64).unwrap().meta.storage;
        assert_eq!(
            (storage.capacity, storage.reserve),
            (Some(4 << 30), 64 << 20)
        );
        let error = device(32, 1).unwrap_err().to_string();
        assert!(error.contains("below the minimum of 64.0 MiB"), "{error}");
        let error = device(100, 99).unwrap_err().to_string();
        assert!(error.contains("more than half"), "{error}");
    }

    #[test]
    fn what_cannot_work_is_refused_with_what_it_may_be() {
        for (flags, part) in [
            (
                &[("drive_queu", "1GiB")][..],
                "unknown setting 'drive_queu'; valid settings are ",
            ),
            (&[("drive_queue", "1KiB")], "from 4 MiB to 1 GiB"),
            (&[("drive_queue", "much")], "'much' is not a size"),
            (&[("open_logs", "-1")], "'-1' is not a whole number"),
            (&[("scrub_period", "12")], "write a number and s, m, h or d"),
            (
                &[("meta_cache", "32MiB")],
                "meta_write_buffers count against meta_cache",
            ),
            (
                &[("scrub_rate_min", "1GiB")],
                "must not exceed scrub_rate_max",
            ),
        ] {
            let error = format!("{:#}", given(flags).unwrap_err());
            assert!(error.contains(part), "{part}: {error}");
        }
    }
}
