//! `enfilade remote`, and the commands that `enfilade tier` shares with it.

mod access;
pub mod credentials;
pub(crate) mod replication;
mod server;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::remotes::{RemoteJson, RemoteSettings, RemoteState, RemoveRequest};
use enfilade_gateway::remotes::RemoteKind;
use enfilade_host::plural::{counted, in_words};
use enfilade_host::settings::tls::is_exposed;
use enfilade_placement::units::ByteSize;
use enfilade_remote::Credentials;
use serde_json::Value;

pub(crate) use self::access::AccessArgs;
pub(crate) use self::server::Server;
use super::commands::{client, print, show};
use super::identity::item;
use super::tier::TierArgs;
use super::{AdminArgs, render};

/// Subcommands of `remote`.
#[derive(Debug, Subcommand)]
pub enum RemoteCommand {
    /// Registers an S3 bucket for replication or import, or a webhook for notifications.
    Add(AddArgs),
    /// Lists the remote buckets and webhooks.
    List(AdminArgs),
    /// Shows a remote bucket or webhook.
    Show(NameArgs),
    /// Changes the address or credentials of a remote.
    Update {
        #[command(flatten)]
        args: UpdateArgs,
        /// How imports verify the bucket's objects: `read-twice` is for a source whose ETags only
        /// look like MD5s [default: checksum].
        #[arg(long, value_name = "METHOD", value_parser = ["checksum", "read-twice"])]
        verify: Option<String>,
    },
    /// Removes a remote that nothing refers to.
    Remove(RemoveArgs),
}

/// Flags of `remote add` and `tier add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// The name by which rules and bucket configurations refer to it.
    name: String,
    /// For a tier: s3://BUCKET[/PREFIX], gs://BUCKET[/PREFIX], az://CONTAINER[/PREFIX] or the path
    /// of a folder. For a remote: s3://BUCKET[/PREFIX] or the http(s) URL of a webhook.
    url: String,
    #[command(flatten)]
    access: AccessArgs,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of the commands that take only the name of a remote.
#[derive(Debug, Args)]
pub struct NameArgs {
    /// The name.
    pub(super) name: String,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

/// Flags of `remote update` and `tier update`.
#[derive(Debug, Args)]
pub struct UpdateArgs {
    #[command(flatten)]
    target: NameArgs,
    /// The new URL. A tier's objects and marker must be there already.
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    access: AccessArgs,
}

/// Flags of `remote remove` and `tier remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    target: NameArgs,
    /// Drops undelivered messages, or leaves deleted copies on a tier.
    #[arg(long)]
    discard_queue: bool,
}

/// Runs `enfilade remote`.
pub(crate) async fn run(command: &RemoteCommand) -> Result<()> {
    const PATH: &str = "remotes";
    match command {
        RemoteCommand::Add(args) => add(PATH, args, &TierArgs::default()).await,
        RemoteCommand::List(args) => show(args, PATH, |all: &Vec<_>| format_remotes(all)).await,
        RemoteCommand::Show(args) => describe(PATH, args).await,
        RemoteCommand::Update { args, verify } => {
            update(PATH, args, &TierArgs::verifying(verify.clone())).await
        }
        RemoteCommand::Remove(args) => remove(PATH, args).await,
    }
}

/// Registers a remote bucket, unless it has this name and address already.
pub(crate) async fn register(
    client: &AdminClient,
    name: &str,
    url: &str,
    access: &AccessArgs,
) -> Result<RemoteJson> {
    let location = access::location(url)?;
    let all: Vec<RemoteJson> = client.get("remotes").await?;
    let literal = enfilade_host::parse::unescape(&location.to_string());
    let is_same = |old: &RemoteJson| {
        old.name == name && old.url == literal && old.endpoint == access.endpoint
    };
    match all.iter().any(is_same) {
        true => send(client, &item("remotes", name), &access.settings(&location)?).await,
        false => send(client, "remotes", &access.new_settings(name, url)?).await,
    }
}

async fn send(client: &AdminClient, path: &str, settings: &RemoteSettings) -> Result<RemoteJson> {
    use Credentials::{Keys, Secret};
    if matches!(settings.credentials, Some(Keys { .. } | Secret(_))) {
        ensure!(
            !client.url().parse().is_ok_and(|uri| is_exposed(&uri)),
            "credentials are not sent over plain HTTP; use an https:// admin URL, or run this \
             command on a node with its loopback address"
        );
    }
    client.post(path, settings).await
}

pub(super) async fn add(path: &str, args: &AddArgs, tier: &TierArgs) -> Result<()> {
    let mut settings = args.access.new_settings(&args.name, &args.url)?;
    tier.apply(&mut settings);
    let remote = send(&client(&args.admin)?, path, &settings).await?;
    print(&args.admin, &remote, || format_change(&remote, "added"))
}

pub(super) async fn describe(path: &str, args: &NameArgs) -> Result<()> {
    show(&args.admin, &item(path, &args.name), format_details).await
}

pub(super) async fn update(path: &str, args: &UpdateArgs, tier: &TierArgs) -> Result<()> {
    let NameArgs { name, admin } = &args.target;
    let (client, path) = (client(admin)?, item(path, name));
    let old: RemoteJson = client.get(&path).await?;
    let location = access::location(args.url.as_ref().unwrap_or(&old.url))?;
    let mut settings = args.access.settings(&location)?;
    settings.url = args.url.as_ref().map(|_| location.to_string());
    tier.apply(&mut settings);
    let changes = settings != RemoteSettings::default() || old.state == RemoteState::Removing;
    ensure!(
        changes,
        "cannot update {name}: no change was given; see --help"
    );
    let remote = send(&client, &path, &settings).await?;
    print(admin, &remote, || format_change(&remote, "updated"))
}

pub(super) async fn remove(path: &str, args: &RemoveArgs) -> Result<()> {
    let NameArgs { name, admin } = &args.target;
    let request = RemoveRequest {
        discard_queue: args.discard_queue,
    };
    let path = format!("{}/remove", item(path, name));
    let removed: Value = client(admin)?.post(&path, &request).await?;
    print(admin, &removed, || match removed["discarded"].as_u64() {
        Some(count @ 1..) => format!("{name} removed; queued entries discarded: {count}\n"),
        _ => format!("{name} removed\n"),
    })
}

fn shown_class(shows_offline: bool) -> String {
    match shows_offline {
        true => "GLACIER or DEEP_ARCHIVE".to_owned(),
        false => "the tier's name; see --show-offline".to_owned(),
    }
}

pub(super) fn format_change(remote: &RemoteJson, verb: &str) -> String {
    let RemoteJson {
        kind, name, url, ..
    } = remote;
    let reads_back = remote.verification.as_deref() == Some("read-back");
    let notice = match remote.options.read_back {
        Some(false) if reads_back && remote.state == RemoteState::Up => {
            "every upload is downloaded again, because no probe has shown that the provider \
             refuses a wrong checksum\n"
        }
        _ => "",
    };
    let erasure = |days| {
        let deadline = format_erasure(days, &remote.options.prices);
        format!("erasure of deleted small objects (--erase-days): {deadline}\n")
    };
    format!(
        "{kind} {name} {verb}: {url}\n{notice}{}{}",
        remote.erase_days.map(erasure).unwrap_or_default(),
        format_problem(remote)
    )
}

/// One line about a remote that is down or read-only; otherwise empty.
fn format_problem(remote: &RemoteJson) -> String {
    let name = &remote.name;
    match (&remote.error, &remote.owner) {
        (Some(error), _) => format!("{name} is down: {error}\n"),
        (None, Some(owner)) if remote.state == RemoteState::ReadOnly => format!(
            "{name} is read-only, because it belongs to {owner}. If that cluster is gone, run \
             `enfilade tier recover {name}`, then `enfilade tier claim {name}`\n"
        ),
        _ => String::new(),
    }
}

fn format_state(remote: &RemoteJson) -> String {
    let state = match remote.state {
        RemoteState::Up => "up",
        RemoteState::ReadOnly => "read-only",
        RemoteState::Down => "down",
        RemoteState::Removing => "removing",
        RemoteState::Unchecked => "unchecked",
    };
    state.to_owned()
}

fn format_list<const N: usize>(
    all: &[RemoteJson],
    noun: &str,
    header: [&str; N],
    row: impl Fn(&RemoteJson) -> [String; N],
) -> String {
    if all.is_empty() {
        return format!("no {noun}s; add one with `enfilade {noun} add`\n");
    }
    let rows = std::iter::once(header.map(str::to_owned)).chain(all.iter().map(row));
    let table = render::table(&rows.map(Vec::from).collect::<Vec<_>>());
    table + &all.iter().map(format_problem).collect::<String>()
}

fn format_remotes(all: &[RemoteJson]) -> String {
    let header = ["NAME", "KIND", "STATE", "QUEUED", "URL"];
    format_list(all, "remote", header, |one| {
        [
            one.name.clone(),
            one.kind.to_string(),
            format_state(one),
            one.queued.to_string(),
            one.url.clone(),
        ]
    })
}

pub(super) fn format_tiers(all: &[RemoteJson]) -> String {
    let header = [
        "NAME", "STATE", "COPIES", "SIZE", "MIGRATED", "DAMAGED", "URL",
    ];
    format_list(all, "tier", header, |one| {
        [
            one.name.clone(),
            format_state(one),
            one.copies.to_string(),
            ByteSize::bytes(one.bytes).to_string(),
            one.migrated.to_string(),
            one.damaged.to_string(),
            one.url.clone(),
        ]
    })
}

/// The erasure deadline, and its price if every pack keeps losing members. A rewrite downloads a
/// pack once, and uploads it twice.
fn format_erasure(days: u32, prices: &BTreeMap<String, String>) -> String {
    let price = |kind: &str| prices.get(kind).and_then(|it| it.parse::<f64>().ok());
    let rewrites = 30.0 / f64::from(days);
    let transfers = [("download", 1.0), ("retrieval", 1.0), ("upload", 2.0)];
    let known = transfers
        .into_iter()
        .filter_map(|(kind, times)| Some(price(kind)? * times));
    let cost = known.reduce(|sum, more| sum + more);
    let cost = cost.map(|per_gib| format!(", for {:.2} per TiB", per_gib * 1024.0 * rewrites));
    format!(
        "within {}; scattered deletes download the packs up to {rewrites:.2} times a month{}",
        counted(u64::from(days), "day", "days"),
        cost.unwrap_or_default()
    )
}

fn format_details(remote: &RemoteJson) -> String {
    let is_tier = remote.kind == RemoteKind::Tier;
    let amount = |count: u64, bytes: u64| format!("{count} ({})", ByteSize::bytes(bytes));
    let has_copies = is_tier || remote.copies > 0;
    let options = &remote.options;
    let prices = Vec::from_iter(
        options
            .prices
            .iter()
            .map(|(kind, it)| format!("{kind}={it}")),
    );
    let restores = (options.restore_speed.zip(options.restore_days))
        .map(|(speed, days)| format!("{speed:?}, online for {days} days").to_lowercase());
    let rows = [
        ("name", Some(remote.name.clone())),
        ("kind", Some(remote.kind.to_string())),
        ("state", Some(format_state(remote))),
        ("url", Some(remote.url.clone())),
        ("endpoint", remote.endpoint.clone()),
        ("region", remote.region.clone()),
        ("credentials", Some(remote.credentials.clone())),
        ("proxy", options.proxy.clone()),
        (
            "addressing",
            options.virtual_hosted.map(|_| "virtual-hosted".to_owned()),
        ),
        (
            "bandwidth",
            options
                .bandwidth
                .map(|rate| format!("{}/s", ByteSize::bytes(rate))),
        ),
        ("sse-kms key", options.sse_kms_key.clone()),
        ("class", options.storage_class.clone()),
        (
            "minimum days",
            options.minimum_days.map(|days| days.to_string()),
        ),
        ("restores", restores),
        ("clients see", remote.options.show_offline.map(shown_class)),
        ("verification", remote.verification.clone()),
        ("prices", (!prices.is_empty()).then(|| prices.join(","))),
        ("owner", remote.owner.clone()),
        ("keep deleted", remote.keep_deleted_seconds.map(in_words)),
        (
            "erasure",
            remote
                .erase_days
                .map(|days| format_erasure(days, &options.prices)),
        ),
        (
            "copies",
            has_copies.then(|| amount(remote.copies, remote.bytes)),
        ),
        (
            "migrated",
            is_tier.then(|| amount(remote.migrated, remote.migrated_bytes)),
        ),
        ("damaged", is_tier.then(|| remote.damaged.to_string())),
        ("queued", Some(remote.queued.to_string())),
    ];
    let mut text = String::new();
    for (label, value) in rows {
        if let Some(value) = value {
            let _ = writeln!(text, "{label:<14}{value}");
        }
    }
    text + &format_problem(remote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_erasure_deadline_is_shown_with_its_price() {
        let start = "within 7 days; scattered deletes download the packs up to 4.29 times a month";
        assert_eq!(format_erasure(7, &BTreeMap::new()), start);
        let prices = [("download", "0.09"), ("upload", "0.005"), ("storage", "1")];
        let prices = prices
            .map(|(kind, it)| (kind.to_owned(), it.to_owned()))
            .into();
        assert_eq!(
            format_erasure(7, &prices),
            format!("{start}, for 438.86 per TiB")
        );
    }
}
