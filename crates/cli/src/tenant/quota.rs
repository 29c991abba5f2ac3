//! `enfilade quota`: byte and object quotas of buckets and users.

use anyhow::Result;
use clap::{ArgGroup, Args, Subcommand};
use enfilade_admin::model::quotas::{Limit, Quota, SetQuota};
use enfilade_admin::model::subject::SubjectName;
use enfilade_host::parse;
use enfilade_placement::units::ByteSize;

use super::subject::SubjectArgs;
use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::render::table;

/// The flag value that removes a limit, and the text of a missing one.
const UNLIMITED: &str = "unlimited";

/// Subcommands of `quota`.
#[derive(Debug, Subcommand)]
pub enum QuotaCommand {
    /// Sets the limits of a bucket or a user. A limit that is not given keeps its value.
    Set(QuotaSetArgs),
    /// Lists all quotas with their usage.
    List(QuotaListArgs),
    /// Shows one quota with its usage.
    Show(QuotaArgs),
    /// Removes a quota.
    Remove(QuotaArgs),
}

/// Flags of `quota set`.
#[derive(Debug, Clone, Args)]
#[command(group = ArgGroup::new("limits").required(true).multiple(true))]
pub struct QuotaSetArgs {
    #[command(flatten)]
    pub(crate) subject: SubjectArgs,
    /// Maximum logical size of all versions and uploaded parts, such as 500GiB, or `unlimited`.
    #[arg(long, value_name = "SIZE", value_parser = byte_limit)]
    #[arg(group = "limits", allow_hyphen_values = true)]
    pub bytes: Option<Limit>,
    /// Maximum number of versions and open uploads, or `unlimited`.
    #[arg(long, value_name = "N", value_parser = object_limit)]
    #[arg(group = "limits", allow_hyphen_values = true)]
    pub objects: Option<Limit>,
    /// Accepts a limit below the current usage. Nothing is deleted, but usage cannot grow.
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `quota list`.
#[derive(Debug, Clone, Args)]
pub struct QuotaListArgs {
    /// Only the quota of this bucket.
    #[arg(long, value_name = "NAME", conflicts_with = "user")]
    #[arg(value_parser = parse::bucket)]
    pub bucket: Option<String>,
    /// Only the quota of this user.
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Flags of `quota show` and `quota remove`.
#[derive(Debug, Clone, Args)]
pub struct QuotaArgs {
    #[command(flatten)]
    pub(crate) subject: SubjectArgs,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// Runs `enfilade quota`.
pub(crate) async fn run(command: &QuotaCommand) -> Result<()> {
    match command {
        QuotaCommand::Set(args) => {
            let request = SetQuota {
                subject: args.subject.name()?,
                bytes: args.bytes,
                objects: args.objects,
                force: args.force,
            };
            let quota: Quota = client(&args.admin)?.post("quotas", &request).await?;
            print(&args.admin, &quota, || format_one(&quota))
        }
        QuotaCommand::List(args) => {
            let mut quotas: Vec<Quota> = client(&args.admin)?.get("quotas").await?;
            if let Ok(only) = SubjectName::new(args.bucket.clone(), args.user.clone()) {
                quotas.retain(|quota| quota.subject == only);
            }
            print(&args.admin, &quotas, || format_all(&quotas))
        }
        QuotaCommand::Show(args) => {
            let path = format!("quotas/show?{}", args.subject.name()?.query());
            show(&args.admin, &path, format_one).await
        }
        QuotaCommand::Remove(args) => {
            let (client, name) = (client(&args.admin)?, args.subject.name()?);
            let name: SubjectName = client.post("quotas/remove", &name).await?;
            print(&args.admin, &name, || {
                format!("removed the quota of {name}\n")
            })
        }
    }
}

fn byte_limit(text: &str) -> Result<Limit, String> {
    limit(text, |text| {
        let size = text.parse::<ByteSize>();
        size.map(ByteSize::get).map_err(|error| error.to_string())
    })
}

fn object_limit(text: &str) -> Result<Limit, String> {
    limit(text, |text| {
        let count = text.replace('_', "").parse();
        count.map_err(|error| format!("'{text}' is not a number of objects: {error}"))
    })
}

fn limit(text: &str, number: impl Fn(&str) -> Result<u64, String>) -> Result<Limit, String> {
    match text {
        _ if parse::is_unlimited(text) => Ok(Limit(None)),
        _ if text.starts_with('-') => Err(format!(
            "a limit cannot be negative; write `{UNLIMITED}` to remove it"
        )),
        _ => number(text).map(|limit| Limit(Some(limit))),
    }
}

fn format_one(quota: &Quota) -> String {
    format_all(std::slice::from_ref(quota))
}

fn format_all(quotas: &[Quota]) -> String {
    if quotas.is_empty() {
        return "no quotas\n".to_owned();
    }
    let size = |bytes| ByteSize::bytes(bytes).to_string();
    let or_unlimited = |limit: Option<String>| limit.unwrap_or_else(|| UNLIMITED.to_owned());
    let head = [
        "SCOPE",
        "NAME",
        "BUCKETS",
        "SIZE",
        "SIZE LIMIT",
        "OBJECTS",
        "OBJECT LIMIT",
        "USED",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(quotas.iter().map(|quota| {
        vec![
            quota.subject.scope().to_owned(),
            quota.subject.name().to_owned(),
            quota.buckets.to_string(),
            size(quota.used_bytes),
            or_unlimited(quota.bytes.map(size)),
            quota.used_objects.to_string(),
            or_unlimited(quota.objects.map(|max| max.to_string())),
            format!("{} %", quota.percent()),
        ]
    }));
    table(&rows)
}
