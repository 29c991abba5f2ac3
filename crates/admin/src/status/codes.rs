//! The kinds of finding: for each its severity, its effect and the next command.
//!
//! A code is a stable name, on which alerts and scripts rely.

use crate::model::health::Severity::{self, Failure, Warning};
use crate::model::health::{ClientService, Finding, Service};

/// A kind of finding.
#[derive(Debug, Clone, Copy)]
pub struct Code {
    pub(crate) name: &'static str,
    pub(crate) severity: Severity,
    pub(crate) clients: ClientService,
    impact: &'static str,
    /// Without the program's name.
    command: &'static str,
    /// The event of its end, after the subject. `None` if it is no event, because the changes of
    /// the root state already give one, or it comes and goes in normal work.
    pub(crate) end: Option<&'static str>,
}

impl Code {
    const fn new(name: &'static str, severity: Severity, texts: [&'static str; 2]) -> Self {
        let clients = ClientService {
            reads: Service::All,
            writes: Service::All,
        };
        Self {
            name,
            severity,
            clients,
            impact: texts[0],
            command: texts[1],
            end: None,
        }
    }

    const fn reads(mut self, reads: Service) -> Self {
        self.clients.reads = reads;
        self
    }

    const fn writes(mut self, writes: Service) -> Self {
        self.clients.writes = writes;
        self
    }

    const fn ends(mut self, end: &'static str) -> Self {
        self.end = Some(end);
        self
    }

    pub(crate) fn named(name: &str) -> Option<&'static Self> {
        OF_STATUS.iter().find(|code| code.name == name)
    }

    /// A finding about a part of the cluster. `problem` must name no object.
    pub(crate) fn of(self, subject: impl Into<String>, problem: String) -> Finding {
        Finding {
            code: self.name.to_owned(),
            severity: self.severity,
            subject: subject.into(),
            problem,
            impact: self.impact.to_owned(),
            command: format!("enfilade {}", self.command),
            advice: None,
            cause: None,
            detail: None,
        }
    }

    /// A finding about the whole cluster.
    pub(crate) fn found(self, problem: String) -> Finding {
        self.of("cluster", problem)
    }
}

/// Defines each code as a constant, and lists them.
macro_rules! codes {
    ($list:ident: $($constant:ident = $code:expr;)*) => {
        $(pub const $constant: Code = $code;)*
        pub const $list: &[Code] = &[$($constant),*];
    };
}

codes! {
    OF_STATUS:
    METADATA_UNAVAILABLE = Code::new("metadata_unavailable", Failure,
        ["No request that needs metadata succeeds.", "doctor"])
        .reads(Service::None).writes(Service::None);
    STARTING = Code::new("starting", Failure,
        ["This process serves no requests yet.", "doctor"]);
    REPLICA_FAULT = Code::new("replica_fault", Failure,
        ["The metadata has one replica less.", "doctor"]);
    PROCESS_ENDED = Code::new("process_ended", Failure,
        ["Its drives and metadata replicas are away.", "enclosure list"]);
    CLUSTER_FULL = Code::new("cluster_full", Failure,
        ["New objects are refused; deletes still work.", "plan add --help"])
        .writes(Service::None).ends("accepts writes again");
    PORT_UNREACHABLE = Code::new("port_unreachable", Failure,
        ["Requests avoid it, and have less redundancy.", "doctor"]);
    DRIVES_UNREPORTED = Code::new("drives_unreported", Failure,
        ["Their shards count as missing.", "drive list"]);
    RECOVERING = Code::new("recovering", Failure,
        ["The cluster is read-only.", "meta restore status"])
        .writes(Service::None);
    ENCLOSURE_DOWN = Code::new("enclosure_down", Failure,
        ["Its shards are away until it returns or they are rebuilt.", "doctor"]);
    DRIVE_PREDICTS_FAILURE = Code::new("drive_predicts_failure", Failure,
        ["Its shards may be lost soon.", "drive list"]);
    DRIVE_FAILED = Code::new("drive_failed", Failure,
        ["It takes no new data, and its shards may need a rebuild.", "drive list"]);
    DRIVE_FULL = Code::new("drive_full", Failure,
        ["It takes no new data.", "rebalance status"]);
    DRIVE_DUPLICATED = Code::new("drive_duplicated", Failure,
        ["One of the two has outdated data.", "drive list"]);
    NO_LEADER = Code::new("no_leader", Failure,
        ["The keys of this group are unavailable.", "doctor"])
        .reads(Service::Some).writes(Service::Some);
    REPLICA_CATCHING_UP = Code::new("replica_catching_up", Failure,
        ["The group survives fewer failures meanwhile.", "status --all"]);
    REPLICA_SILENT = Code::new("replica_silent", Failure,
        ["The group survives fewer failures.", "doctor"]);
    METADATA_DEVICE_FULL = Code::new("metadata_device_full", Failure,
        ["New objects are refused.", "meta move-inline --days 0"])
        .writes(Service::None).ends("has room for metadata again");
    METADATA_DEVICE_FAILED = Code::new("metadata_device_failed", Failure,
        ["The metadata has one replica less.", "doctor"])
        .ends("runs its metadata replicas again");
    WRONG_CLOCK = Code::new("wrong_clock", Failure,
        ["Expiry and retention may pause.", "doctor"]);
    VOLUMES_UNREADABLE = Code::new("volumes_unreadable", Failure,
        ["Their objects cannot be read.", "drive list"])
        .reads(Service::Some).ends("can read all volumes again");
    VOLUMES_PARTLY_UNREADABLE = Code::new("volumes_partly_unreadable", Failure,
        ["Some of their objects cannot be read.", "drive list"])
        .reads(Service::Some).ends("can decode all stripes again");
    OBJECTS_UNREADABLE = Code::new("objects_unreadable", Failure,
        ["They cannot be read from the drives.", "drive list"])
        .reads(Service::Some);
    VOLUMES_AT_RISK = Code::new("volumes_at_risk", Failure,
        ["One more failure makes objects unreadable.", "rebalance status"])
        .ends("has redundancy in all volumes again");
    SHARDS_MISSING = Code::new("shards_missing", Failure,
        ["Objects have less redundancy until they are rebuilt.", "rebalance status"]);
    FRAGMENTS_MISSING = Code::new("fragments_missing", Failure,
        ["Objects have less redundancy until they are repaired.", "rebalance status"]);
    BLOBS_CORRUPT = Code::new("blobs_corrupt", Failure,
        ["Their objects cannot be read.", "support-bundle"])
        .reads(Service::Some).ends("has no more corrupt blobs");
    VOLUMES_SUSPENDED = Code::new("volumes_suspended", Failure,
        ["New objects go to other volumes.", "volume list"]);
    REPAIR_BLOCKED = Code::new("repair_blocked", Failure,
        ["Redundancy does not return by itself.", "rebalance status"])
        .ends("can rebuild its missing shards again");
    DATA_IN_DOUBT = Code::new("data_in_doubt", Failure,
        ["Data is kept that the cluster cannot account for.", "drive list"]);
    RESTORE_INCOMPLETE = Code::new("restore_incomplete", Failure,
        ["Those versions cannot be read.", "meta restore status --gone"])
        .reads(Service::Some).ends("has no more versions that a restore left unreadable");
    CLASS_UNWRITABLE = Code::new("class_unwritable", Failure,
        ["Writes to this class are refused.", "class list"])
        .writes(Service::Some).ends("takes writes again");
    KEY_LOST = Code::new("key_lost", Failure,
        ["Objects with this key cannot be read.", "keyring status"])
        .reads(Service::Some);
    ONLY_COPIES_UNREACHABLE = Code::new("only_copies_unreachable", Failure,
        ["They cannot be read, unless another tier has a copy.", "tier list"])
        .reads(Service::Some).ends("serves its objects again");
    CERTIFICATE_INVALID = Code::new("certificate_invalid", Failure,
        ["Clients that get this certificate cannot connect.", "security show"])
        .ends("serves valid certificates again");
    CERTIFICATE_EXPIRING = Code::new("certificate_expiring", Warning,
        ["Clients that get this certificate will fail then.", "security show"])
        .ends("has no more expiring certificates");
    OPEN_TO_PLAINTEXT = Code::new("open_to_plaintext", Warning,
        ["Secrets, objects and bucket names can cross the network unprotected.", "security show"]);
    PEERS_IN_PLAINTEXT = Code::new("peers_in_plaintext", Warning,
        ["Whoever can read the network can join the cluster.", "cluster tls status"]);
    ROOT_PASSWORDS_DIFFER = Code::new("root_passwords_differ", Warning,
        ["Some processes refuse the requests of root.", "security root-password --help"]);
    SETTING_OVERRIDDEN = Code::new("setting_overridden", Warning,
        ["The processes treat the same request differently.", "security show"]);
    SETTING_UNAPPLIED = Code::new("setting_unapplied", Warning,
        ["A certificate or a setting is not in effect.", "security show"]);
    CLOCK_UNCONFIRMED = Code::new("clock_unconfirmed", Warning,
        ["Expiry and retention run late.", "cluster confirm-clock"]);
    VAULT_FAILING = Code::new("vault_failing", Warning,
        ["Objects with its keys are unavailable.", "doctor"])
        .reads(Service::Some).writes(Service::Some).ends("is reachable again");
    REMOTE_FAILING = Code::new("remote_failing", Warning,
        ["Transfers to and from it wait.", "tier list"])
        .ends("is reachable again");
    TIER_READ_ONLY = Code::new("tier_read_only", Warning,
        ["Nothing is migrated to it.", "tier claim --help"]);
    TIER_DAMAGED = Code::new("tier_damaged", Warning,
        ["Those objects have one copy less, or none.", "tier list"])
        .ends("has no more damaged copies");
    TIER_SCRUB_FAULTS = Code::new("tier_scrub_faults", Warning,
        ["The tier may lose further copies.", "job list"]);
    JOB_ENTRIES_FAILING = Code::new("job_entries_failing", Warning,
        ["They are tried again later.", "job list"]);
    JOB_SETTINGS = Code::new("job_settings", Warning,
        ["Rules do not run as usual.", "job list"]);
    TIERING_STALLED = Code::new("tiering_stalled", Warning,
        ["Objects may not move as the rules say.", "tier list"]);
    RESTORE_KEEPS_DATA = Code::new("restore_keeps_data", Warning,
        ["Less space is free meanwhile.", "meta restore status"]);
    DRIVE_WARNING = Code::new("drive_warning", Warning,
        ["No data is affected yet.", "drive list"]);
    SCRUB_LATE = Code::new("scrub_late", Warning,
        ["Corruption would be found late.", "drive list"]);
    SILENT_CORRUPTION = Code::new("silent_corruption", Warning,
        ["The fragments were repaired.", "support-bundle"]);
    SHARED_HARDWARE = Code::new("shared_hardware", Warning,
        ["One failure can take several drives.", "drive list"]);
    DATA_SET_ASIDE = Code::new("data_set_aside", Warning,
        ["It takes space until it is deleted.", "drive list"]);
    METADATA_DEVICE_TIGHT = Code::new("metadata_device_tight", Warning,
        ["Writes are refused once it is full.", "meta move-inline --days 0"]);
    LOW_DURABILITY = Code::new("low_durability", Warning,
        ["Fewer failures are survived than the code suggests.", "doctor"]);
    GROUP_CHANGING = Code::new("group_changing", Warning,
        ["Its keys may be slow for a moment.", "status --all"]);
    VOLUMES_NARROW = Code::new("volumes_narrow", Warning,
        ["They survive fewer enclosure losses.", "volume list"]);
    VOLUMES_WEAKENED = Code::new("volumes_weakened", Warning,
        ["They survive fewer enclosure losses.", "rebalance status"])
        .ends("has no more weakened volumes");
    NO_ROOM_TO_REBUILD = Code::new("no_room_to_rebuild", Warning,
        ["Redundancy would not return after that failure.", "plan add --help"]);
    MAINTENANCE = Code::new("maintenance", Warning,
        ["Its data is not rebuilt meanwhile.", "enclosure list"]);
    DRAIN_BLOCKED = Code::new("drain_blocked", Warning,
        ["The drain does not finish.", "rebalance status"]);
    CLASS_BELOW_INTENT = Code::new("class_below_intent", Warning,
        ["Its objects have less protection than intended.", "class list"]);
    POOL_MISPLACED = Code::new("pool_misplaced", Warning,
        ["That data is not on the drives of its pool.", "rebalance status"]);
    BACKUPS_FAILING = Code::new("backups_failing", Warning,
        ["A restore of the metadata could lose recent writes.", "doctor"]);
    CENSUS_OUTDATED = Code::new("census_outdated", Warning,
        ["The counts of volumes may be out of date.", "status --all"]);
    KEYS_AT_RISK = Code::new("keys_at_risk", Warning,
        ["Encrypted objects could become unreadable.", "keyring status"]);
    FILLING_UP = Code::new("filling_up", Warning,
        ["Writes are refused once it is full.", "plan add --help"]);
    QUOTA_FULL = Code::new("quota_full", Warning,
        ["Writes beyond a quota are refused.", "quota list"]);
}

/// The warnings of the status that `doctor` repeats, because they are about the configuration.
pub(crate) const OF_SECURITY: [Code; 6] = [
    CERTIFICATE_EXPIRING,
    OPEN_TO_PLAINTEXT,
    PEERS_IN_PLAINTEXT,
    ROOT_PASSWORDS_DIFFER,
    SETTING_OVERRIDDEN,
    SETTING_UNAPPLIED,
];

// These need an examination of hosts or documents, which only `doctor` makes.
codes! {
    OF_DOCTOR:
    NODE_SILENT = Code::new("node_silent", Failure,
        ["Its host was not checked.", "enclosure list"]);
    CLUSTER_UNCHECKED = Code::new("cluster_unchecked", Failure,
        ["Only this host was checked.", "status"]);
    CONFIGURATION_UNREADABLE = Code::new("configuration_unreadable", Failure,
        ["The node does not start.", "doctor --local"]);
    PORT_UNAVAILABLE = Code::new("port_unavailable", Failure,
        ["The node does not start.", "doctor --local"]);
    FOLDER_UNSUITABLE = Code::new("folder_unsuitable", Failure,
        ["Its data is less safe, or slower.", "drive list"]);
    SETTING_UNREADABLE = Code::new("setting_unreadable", Failure,
        ["What depends on it fails.", "settings discard --help"]);
    KERNEL_UNSUITABLE = Code::new("kernel_unsuitable", Warning,
        ["Reads or writes are slower.", "doctor --local"]);
    LIMIT_LOW = Code::new("limit_low", Warning,
        ["The node may run out of files or memory.", "memory"]);
    POLICY_INEFFECTIVE = Code::new("policy_ineffective", Warning,
        ["A part of the policy never applies.", "policy list"]);
    RULE_HAS_STAR = Code::new("rule_has_star", Warning,
        ["The rule may cover no key.", "doctor"]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reference_lists_each_code_as_it_is() {
        let row = |code: &Code| {
            let Code {
                name,
                impact,
                command,
                ..
            } = code;
            let severity = crate::status::word(code.severity);
            format!("| `{name}` | {severity} | {impact} | `{command}` |")
        };
        let page = include_str!("../../../../docs/reference/findings.md");
        let listed = page.lines().filter(|line| line.starts_with("| `"));
        assert!(
            listed.eq(OF_STATUS.iter().chain(OF_DOCTOR).map(row)),
            "update docs/reference/findings.md"
        );
    }
}
