//! The table of settings.

use super::Limits;
use super::shares::{READ_BUDGET_MIN, WRITE_BUDGET_MIN};
use super::unit::{Amount, Unit};

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const DAY: u64 = 86_400;

/// One setting.
pub(super) struct Setting {
    /// Its name in `[limits]`.
    pub(super) name: &'static str,
    pub(super) unit: Unit,
    /// The inclusive minimum and maximum.
    pub(super) bounds: (u64, u64),
    /// The description in docs/reference/settings.md and in errors.
    pub(super) note: &'static str,
    /// The field that stores it.
    field: fn(&mut Limits) -> &mut dyn Amount,
}

impl Setting {
    pub(super) fn set(&self, limits: &mut Limits, amount: u64) {
        (self.field)(limits).set(amount);
    }

    fn default_amount(&self) -> u64 {
        (self.field)(&mut Limits::default()).amount()
    }

    /// The default as docs/reference/settings.md and errors show it.
    pub(super) fn default_text(&self) -> String {
        match self.name {
            "memory" => "detected".to_owned(),
            "buffer_pool" | "write_budget" | "read_budget" | "meta_cache" | "meta_log_cache"
            | "index_cache" | "repair_memory" => "a share of `memory`".to_owned(),
            _ => self.unit.show(self.default_amount()),
        }
    }
}

/// All settings: first the process, then the metadata service, drives and the gateway.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "memory",
        unit: Unit::Size,
        bounds: (256 * MIB, 65_536 * GIB),
        note: "memory that other defaults are shares of; not enforced itself",
        field: |limits| &mut limits.memory,
    },
    Setting {
        name: "buffer_pool",
        unit: Unit::Size,
        bounds: (4 * MIB, 256 * GIB),
        note: "idle data buffers kept for reuse; larger saves page faults",
        field: |limits| &mut limits.buffer_pool,
    },
    Setting {
        name: "meta_cache",
        unit: Unit::Size,
        bounds: (16 * MIB, 256 * GIB),
        note: "metadata block cache, including `meta_write_buffers`",
        field: |limits| &mut limits.meta.storage.block_cache,
    },
    Setting {
        name: "meta_write_buffers",
        unit: Unit::Size,
        bounds: (4 * MIB, 64 * GIB),
        note: "metadata memtables, charged to `meta_cache`; larger means fewer compactions",
        field: |limits| &mut limits.meta.storage.write_buffers,
    },
    Setting {
        name: "meta_log_cache",
        unit: Unit::Size,
        bounds: (MIB, GIB),
        note: "cache of recent Raft log entries, shared by all metadata groups",
        field: |limits| &mut limits.meta.raft.cache_bytes,
    },
    Setting {
        name: "meta_commands",
        unit: Unit::Size,
        bounds: (MIB, GIB),
        note: "memory for in-flight Raft proposals; above it, clients retry",
        field: |limits| &mut limits.meta.raft.proposals,
    },
    Setting {
        name: "meta_open_files",
        unit: Unit::Count,
        bounds: (64, 100_000),
        note: "open files of the metadata service",
        field: |limits| &mut limits.meta.storage.open_files_max,
    },
    Setting {
        name: "index_cache",
        unit: Unit::Size,
        bounds: (8 * MIB, 256 * GIB),
        note: "block cache shared by all drive indexes; saves index I/O on random reads",
        field: |limits| &mut limits.node.index_cache,
    },
    Setting {
        name: "index_write_buffers",
        unit: Unit::Size,
        bounds: (8 * MIB, 64 * GIB),
        note: "memtables of all drive indexes together",
        field: |limits| &mut limits.node.index_buffers,
    },
    Setting {
        name: "index_open_files",
        unit: Unit::Count,
        bounds: (8, 10_000),
        note: "open index files per drive",
        field: |limits| &mut limits.node.open_index_files,
    },
    Setting {
        name: "open_logs",
        unit: Unit::Count,
        bounds: (4, 10_000),
        note: "open shard logs per drive",
        field: |limits| &mut limits.node.open_logs,
    },
    Setting {
        name: "drive_queue",
        unit: Unit::Size,
        bounds: (4 * MIB, GIB),
        note: "append bytes queued per drive before it rejects more; bounds queueing delay",
        field: |limits| &mut limits.node.drive_queue,
    },
    Setting {
        name: "node_queue",
        unit: Unit::Size,
        bounds: (4 * MIB, 256 * GIB),
        note: "memory for the appends of all drives together",
        field: |limits| &mut limits.node.node_queue,
    },
    Setting {
        name: "node_reads",
        unit: Unit::Size,
        bounds: (4 * MIB, 256 * GIB),
        note: "memory for the reads of all drives together",
        field: |limits| &mut limits.node.node_reads,
    },
    Setting {
        name: "drive_reads",
        unit: Unit::Count,
        bounds: (1, 1024),
        note: "concurrent reads per drive",
        field: |limits| &mut limits.node.drive_reads,
    },
    Setting {
        name: "repair_memory",
        unit: Unit::Size,
        bounds: (4 * MIB, 64 * GIB),
        note: "memory for repairs, including source fragments",
        field: |limits| &mut limits.node.repair_memory,
    },
    Setting {
        name: "moves_at_once",
        unit: Unit::Count,
        bounds: (1, 1024),
        note: "most shard moves per node, at one per drive; repairs have the same limit",
        field: |limits| &mut limits.node.moves_at_once,
    },
    Setting {
        name: "rebuild_rate",
        unit: Unit::Rate,
        bounds: (256 * KIB, 64 * GIB),
        note: "minimum repair rate per drive, even at the expense of client I/O",
        field: |limits| &mut limits.node.rebuild_rate,
    },
    Setting {
        name: "compact_waste",
        unit: Unit::Percent,
        bounds: (1, 90),
        note: "idle logs keep up to twice this share of waste; higher trades space for I/O",
        field: |limits| &mut limits.node.compact_waste_percent,
    },
    Setting {
        name: "compact_rate",
        unit: Unit::Rate,
        bounds: (256 * KIB, 64 * GIB),
        note: "compaction rate on an idle drive",
        field: |limits| &mut limits.node.compact_rate,
    },
    Setting {
        name: "compact_rate_busy",
        unit: Unit::Rate,
        bounds: (64 * KIB, 64 * GIB),
        note: "compaction rate on a drive with queued requests; competes with client I/O",
        field: |limits| &mut limits.node.compact_rate_busy,
    },
    Setting {
        name: "compact_drives",
        unit: Unit::Count,
        bounds: (1, 256),
        note: "drives compacted concurrently, using about 8 MiB of memory each",
        field: |limits| &mut limits.node.compact_drives,
    },
    Setting {
        name: "new_volumes_a_minute",
        unit: Unit::Count,
        bounds: (60, 65536),
        note: "volumes opened per minute and profile, beyond the number kept open",
        field: |limits| &mut limits.meta.keeper.new_volumes_a_minute,
    },
    Setting {
        name: "garbage_grace",
        unit: Unit::Time,
        bounds: (90, DAY),
        note: "time for which deleted data is kept; set it alike on all nodes",
        field: |limits| &mut limits.meta.keeper.garbage_grace,
    },
    Setting {
        name: "orphan_age",
        unit: Unit::Time,
        bounds: (30, 7 * DAY),
        note: "time for which uncommitted data is kept; a write that takes longer fails",
        field: |limits| &mut limits.node.orphan_age,
    },
    Setting {
        name: "orphan_interval",
        unit: Unit::Time,
        bounds: (5, DAY),
        note: "time between searches for uncommitted data and for shards that have moved",
        field: |limits| &mut limits.node.orphan_interval,
    },
    Setting {
        name: "scrub_period",
        unit: Unit::Time,
        bounds: (DAY, 365 * DAY),
        note: "time for one full scrub of drives and tiers; bounds how long damage goes undetected",
        field: |limits| &mut limits.node.scrub_period,
    },
    Setting {
        name: "scrub_rate_min",
        unit: Unit::Rate,
        bounds: (64 * KIB, 64 * GIB),
        note: "minimum scrub rate per drive, regardless of `scrub_period`",
        field: |limits| &mut limits.node.scrub_rate_min,
    },
    Setting {
        name: "scrub_rate_max",
        unit: Unit::Rate,
        bounds: (64 * KIB, 64 * GIB),
        note: "maximum scrub rate per drive; a warning appears if it cannot meet the period",
        field: |limits| &mut limits.node.scrub_rate_max,
    },
    Setting {
        name: "write_budget",
        unit: Unit::Size,
        bounds: (WRITE_BUDGET_MIN, 256 * GIB),
        note: "gateway memory for uploads; larger serves more clients at full speed",
        field: |limits| &mut limits.path.write_budget,
    },
    Setting {
        name: "read_budget",
        unit: Unit::Size,
        bounds: (READ_BUDGET_MIN, 256 * GIB),
        note: "gateway memory for downloads",
        field: |limits| &mut limits.path.read_budget,
    },
    Setting {
        name: "viewed_volumes",
        unit: Unit::Count,
        bounds: (1_000, 16_000_000),
        note: "sealed volumes cached by the gateway, using 256 B each",
        field: |limits| &mut limits.view.volumes_max,
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fmt::Write as _;
    use std::path::Path;

    use enfilade_meta::api::tuning::{PACE_FLOOR_MIN, Tuning};

    use super::*;

    /// The tables of docs/reference/settings.md.
    fn tables() -> [String; 2] {
        let mut limits =
            "| name | default | minimum | maximum | description |\n|---|---|---|---|---|\n"
                .to_owned();
        for setting in SETTINGS {
            let (least, most) = setting.bounds;
            let [least, most] = [least, most].map(|amount| setting.unit.show(amount));
            let default = setting.default_text();
            let (name, note) = (setting.name, setting.note);
            let _ = writeln!(
                limits,
                "| `{name}` | {default} | {least} | {most} | {note} |"
            );
        }
        let (tuning, rate) = (Tuning::default(), |bytes| Unit::Rate.show(bytes));
        let mut cluster =
            "| flag | default | minimum | description |\n|---|---|---|---|\n".to_owned();
        for (flag, default, least, note) in [
            (
                "pace-floor",
                rate(tuning.pace_floor),
                rate(PACE_FLOOR_MIN),
                "minimum move rate to or from a drive, even at the expense of client I/O",
            ),
            (
                "pace-ceiling",
                rate(tuning.pace_ceiling),
                "`--pace-floor`".to_owned(),
                "maximum move rate, even on an idle drive",
            ),
        ] {
            let _ = writeln!(
                cluster,
                "| `--{flag} SIZE` | {default} | {least} | {note} |"
            );
        }
        [limits, cluster]
    }

    #[test]
    fn every_setting_is_one_field_that_holds_all_that_the_bounds_allow() {
        let mut names = BTreeSet::new();
        for setting in SETTINGS {
            let (name, default) = (setting.name, setting.default_amount());
            assert!(names.insert(name), "{name} is there twice");
            let (least, most) = setting.bounds;
            assert!((least..=most).contains(&default), "{name} = {default}");
            for amount in [least, default, most] {
                let shown = setting.unit.show(amount);
                assert_eq!(
                    setting.unit.parse(&shown).unwrap(),
                    amount,
                    "{name} = {shown}"
                );
            }
            let mut limits = Limits::default();
            setting.set(&mut limits, most);
            for other in SETTINGS {
                let expected = match other.name == name {
                    true => most,
                    false => other.default_amount(),
                };
                assert_eq!((other.field)(&mut limits).amount(), expected, "{name}");
            }
        }
    }

    /// `GOLDEN=write` writes the tables anew.
    #[test]
    fn the_document_says_what_the_code_does() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/settings.md");
        let mut text = std::fs::read_to_string(&path).unwrap();
        for table in tables() {
            let header = table.lines().next().unwrap();
            let start = text
                .find(header)
                .unwrap_or_else(|| panic!("no table '{header}'"));
            let end = text[start..]
                .find("\n\n")
                .map_or(text.len(), |end| start + end + 1);
            if std::env::var_os("GOLDEN").is_some_and(|what| what == "write") {
                text.replace_range(start..end, &table);
                std::fs::write(&path, &text).unwrap();
            } else {
                assert_eq!(text[start..end], table, "regenerate with GOLDEN=write");
            }
        }
    }
}
