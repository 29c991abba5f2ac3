//! `enfilade nas mount`.

use std::net::SocketAddr;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{self, UnixDatagram};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::{Args, value_parser};
use enfilade_host::files::{self, Secrecy};
use enfilade_host::shell::quote;
use enfilade_host::signals::StopSignals;
use enfilade_host::{os, parse};
use enfilade_nas::{Daemon, Folder, Settings};
use enfilade_placement::units::ByteSize;
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;

use super::clients::{DEADLINE, routes};
use crate::commands::say;
use crate::share::command::UNITS;
use crate::share::systemd;

/// The policy of a mounted volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(crate) struct Policy {
    /// Fill of the backing file system above which the coldest files become stubs [default: 85].
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(2..=98))]
    high: Option<u8>,
    /// Fill at which that stops [default: 15 below --high, and at least half of it].
    #[arg(long, value_name = "PERCENT", value_parser = value_parser!(u8).range(1..=97))]
    low: Option<u8>,
    /// Time without a writer after which a file is uploaded [default: 60s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    idle: Option<Duration>,
    /// Time after which a file that is never idle is uploaded [default: 15m, or a longer --idle].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_delay: Option<Duration>,
    /// Size up to which such a file is uploaded from a clone or a copy [default: 1GiB].
    #[arg(long, value_name = "SIZE", value_parser = size)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    clone_max: Option<u64>,
    /// Time without progress after which a request to the cluster fails [default: 25s].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deadline: Option<Duration>,
    /// Time without use after which a file becomes a stub, at any fill [default: never].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    migrate_after: Option<Duration>,
    /// Time between catalogs of the names and attributes [default: 1h].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    catalog_interval: Option<Duration>,
    /// Time for which the versions of deleted and changed files are kept [default: 30d].
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    keep_deleted: Option<Duration>,
    /// Deletes such versions also if another client wrote them.
    #[arg(long)]
    delete_foreign: bool,
    /// Address on which to serve Prometheus metrics, without authentication.
    #[arg(long, value_name = "ADDR")]
    metrics: Option<SocketAddr>,
    /// User id whose reads do not count as use, such as a backup's; may be repeated.
    #[arg(long, value_name = "UID")]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    scanner_uid: Vec<u32>,
    /// File that gets a line of JSON for each open, create, rename, delete and change of rights.
    #[arg(long, value_name = "FILE", value_parser = absolute)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    audit_log: Option<String>,
}

/// Flags of `nas mount`.
#[derive(Debug, Args)]
pub struct MountArgs {
    /// The backing folder of the volume.
    #[arg(value_name = "DIR")]
    backing: PathBuf,
    /// An empty folder. It becomes immutable, so that nothing is stored there without the mount.
    #[arg(value_name = "MOUNTPOINT")]
    mount_point: PathBuf,
    #[command(flatten)]
    policy: Policy,
    /// Writes a systemd unit into this folder instead of serving.
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = UNITS)]
    systemd: Option<PathBuf>,
    /// Gives the mount a UUID, so that the handles of NFS-Ganesha survive a restart.
    #[arg(long)]
    with_uuid: bool,
    /// Moves resource forks from Samba's attributes to the ._ files of its module fruit.
    #[arg(long)]
    apple_double: bool,
    /// Shows modes that give nobody more than the ACLs, for NFS-Ganesha, which ignores those.
    #[arg(long)]
    narrow_modes: bool,
    /// Leaves the bare mount point writable, for a share that stops its server with the mount.
    #[arg(long, hide = true)]
    supervised: bool,
}

fn duration(text: &str) -> Result<Duration, String> {
    let century = Duration::from_secs(100 * 365 * 86_400);
    let time = Some(parse::duration(text)?).filter(|time| *time <= century);
    time.ok_or_else(|| {
        "expected a duration of at most 100 years, such as 90s, 12h or 30d".to_owned()
    })
}

/// A share or a unit runs in another working directory.
fn absolute(text: &str) -> Result<String> {
    let path = std::path::absolute(text)?.into_os_string().into_string();
    path.ok().context("expected a path in UTF-8")
}

fn size(text: &str) -> Result<u64> {
    Ok(text.parse::<ByteSize>()?.get())
}

impl Policy {
    pub(crate) fn settings(&self) -> Result<Settings> {
        let high = self.high.unwrap_or(85);
        let low = self.low.unwrap_or(high.saturating_sub(15).max(high / 2));
        ensure!(low < high, "--low ({low}) must be below --high ({high})");
        let (second, hour) = (Duration::from_secs(1), Duration::from_secs(3600));
        let idle = self.idle.unwrap_or(60 * second);
        Ok(Settings {
            high,
            low,
            idle,
            max_delay: self.max_delay.unwrap_or(idle.max(hour / 4)),
            clone_max: self.clone_max.unwrap_or(1 << 30),
            migrate_after: self.migrate_after,
            catalog_interval: self.catalog_interval.unwrap_or(hour).max(second),
            keep_deleted: self.keep_deleted.unwrap_or(30 * 24 * hour),
            delete_foreign: self.delete_foreign,
            metrics: self.metrics,
            protect_mount_point: true,
            with_uuid: false,
            scanners: self.scanner_uid.clone(),
            audit_log: self.audit_log.clone().map(PathBuf::from),
            apple_double: false,
            narrow_modes: false,
        })
    }

    /// The flags that give this policy.
    pub(crate) fn words(&self) -> Vec<String> {
        let time =
            |time: Option<Duration>| time.map(|it| humantime::format_duration(it).to_string());
        let values = [
            ("high", self.high.map(|it| it.to_string())),
            ("low", self.low.map(|it| it.to_string())),
            ("idle", time(self.idle)),
            ("max-delay", time(self.max_delay)),
            ("clone-max", self.clone_max.map(|it| it.to_string())),
            ("deadline", time(self.deadline)),
            ("migrate-after", time(self.migrate_after)),
            ("catalog-interval", time(self.catalog_interval)),
            ("keep-deleted", time(self.keep_deleted)),
            ("metrics", self.metrics.map(|it| it.to_string())),
            ("audit-log", self.audit_log.clone()),
        ];
        let scanners = self.scanner_uid.iter();
        let words = values
            .into_iter()
            .chain(scanners.map(|user| ("scanner-uid", Some(user.to_string()))))
            .filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
        words
            .chain(self.delete_foreign.then(|| "--delete-foreign".to_owned()))
            .collect()
    }
}

pub(super) async fn run(args: MountArgs) -> Result<()> {
    let mut settings = args.policy.settings()?;
    (settings.protect_mount_point, settings.with_uuid) = (!args.supervised, args.with_uuid);
    settings.apple_double = args.apple_double;
    settings.narrow_modes = args.narrow_modes;
    let folder = Folder::lock(&args.backing)?;
    let config = folder.config()?.with_context(|| {
        format!(
            "{} is no NAS volume: create one with `enfilade nas init`",
            args.backing.display()
        )
    })?;
    if let Some(units) = &args.systemd {
        let unit = quote(write_unit(&args, folder.path(), &config.bucket, units)?);
        return say(&format!(
            "Wrote the unit. Mount the volume with:\n  systemctl enable --now {unit}\n"
        ));
    }
    os::raise_file_limit()?;
    let routes = routes(&config, args.policy.deadline.unwrap_or(DEADLINE))?;
    let mut signals = StopSignals::listen(false)?;
    let banner = format!(
        "The volume of bucket {} is mounted on {}.\n",
        config.bucket,
        quote(&args.mount_point)
    );
    let daemon =
        block_in_place(|| Daemon::start((folder, config), routes, settings, &args.mount_point))?;
    let stopper = daemon.stopper();
    tokio::spawn(async move {
        signals.stop().await;
        stopper.stop(Ok(()));
    });
    notify_systemd();
    say(&banner)?;
    let result = block_in_place(|| daemon.wait());
    // The workers use the runtime until the process ends.
    enfilade_host::signals::exit_now(result.is_err().into(), result.as_ref().err())
}

/// Lets the units start that need the mount.
fn notify_systemd() {
    let Some(name) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let address = match name.as_bytes().strip_prefix(b"@") {
        Some(name) => net::SocketAddr::from_abstract_name(name),
        None => net::SocketAddr::from_pathname(name),
    };
    let sent = address.and_then(|to| UnixDatagram::unbound()?.send_to_addr(b"READY=1", &to));
    if let Err(error) = sent {
        tracing::warn!(%error, "failed to tell systemd that the volume is mounted");
    }
}

fn write_unit(args: &MountArgs, backing: &Path, bucket: &str, units: &Path) -> Result<PathBuf> {
    let program = std::env::current_exe().context("cannot locate the enfilade executable")?;
    let mount_point = std::path::absolute(&args.mount_point)?;
    let word = |path: &Path| {
        let text = path
            .to_str()
            .with_context(|| format!("a unit cannot name {path:?}: use UTF-8"));
        text.map(systemd::quote)
    };
    let (program, backing, mount_point) = (word(&program)?, word(backing)?, word(&mount_point)?);
    let flags: String = args
        .policy
        .words()
        .into_iter()
        .chain(args.with_uuid.then(|| "--with-uuid".to_owned()))
        .chain(args.apple_double.then(|| "--apple-double".to_owned()))
        .chain(args.narrow_modes.then(|| "--narrow-modes".to_owned()))
        .map(|it| format!(" {}", systemd::quote(&it)))
        .collect();
    let text = format!(
        "[Unit]
Description=Enfilade NAS volume of bucket {bucket}
Wants=network-online.target
After=network-online.target
RequiresMountsFor={backing}

[Service]
Type=notify
ExecStart=:{program} nas mount {backing} {mount_point}{flags}
Restart=on-failure
RestartSec=2
LimitNOFILE=1048576

[Install]
WantedBy=multi-user.target
"
    );
    let path = std::path::absolute(units)?.join(format!("enfilade-nas-{bucket}.service"));
    std::fs::create_dir_all(units).with_context(|| format!("cannot create {}", units.display()))?;
    files::replace(&path, text.as_bytes(), Secrecy::Public)?;
    Ok(path)
}
