//! `enfilade qos`: sets and shows the limits and shares of tenants.

use anyhow::{Context as _, Result, bail};
use clap::{Args, Subcommand};
use enfilade_admin::model::qos::{
    BuiltInName, PolicyChange, PolicyValues, TenantName, TenantPolicies, TenantPolicy,
};
use enfilade_host::parse;
use enfilade_placement::units::ByteSize;

use crate::AdminArgs;
use crate::commands::{client, print, show};
use crate::render::{printable, table};

/// Subcommands of `qos`.
#[derive(Debug, Subcommand)]
pub enum QosCommand {
    /// Sets limits or a share, and keeps the values that are not given. They apply within seconds.
    Set(QosSetArgs),
    /// Lists all policies.
    List(AdminArgs),
    /// Shows the policy of a tenant.
    Show(QosTenantArgs),
    /// Removes the policy of a tenant. Jobs and repair return to their defaults.
    Remove(QosTenantArgs),
}

/// The flags that select a tenant.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
struct TenantFlags {
    /// All requests on this bucket.
    #[arg(long, value_name = "NAME")]
    #[arg(value_parser = parse::bucket)]
    bucket: Option<String>,
    /// All requests of this user.
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// All jobs, such as lifecycle, tiering, replication and re-encoding.
    #[arg(long)]
    jobs: bool,
    /// Repair, drains and rebalancing.
    #[arg(long)]
    repair: bool,
}

/// Flags of `qos show` and `qos remove`.
#[derive(Debug, Clone, Args)]
pub struct QosTenantArgs {
    #[command(flatten)]
    tenant: TenantFlags,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `qos set`.
#[derive(Debug, Clone, Args)]
pub struct QosSetArgs {
    #[command(flatten)]
    tenant: TenantFlags,
    /// The most bytes per second through all gateways, such as 100MiB, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = bandwidth)]
    bandwidth: Option<Setting>,
    /// The most requests per second through all gateways, or `none`.
    #[arg(long, value_name = "COUNT", value_parser = requests)]
    requests: Option<Setting>,
    /// The guaranteed percentage of bandwidth and requests under contention, or `none`.
    #[arg(long, value_name = "PERCENT", value_parser = share)]
    share: Option<Setting>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// A number, or `None` to remove it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Setting(Option<u64>);

fn setting(text: &str, number: impl FnOnce() -> Result<u64, String>) -> Result<Setting, String> {
    (!parse::is_unlimited(text))
        .then(number)
        .transpose()
        .map(Setting)
}

fn bandwidth(text: &str) -> Result<Setting, String> {
    setting(text, || parse::rate(text).map(ByteSize::get))
}

fn requests(text: &str) -> Result<Setting, String> {
    let invalid = |_| "expected a whole number of requests per second, or `none`".to_owned();
    setting(text, || text.parse().map_err(invalid))
}

fn share(text: &str) -> Result<Setting, String> {
    let number = text.strip_suffix('%').unwrap_or(text).trim_end();
    let invalid = |_| "expected a whole percentage from 1 to 100, or `none`".to_owned();
    setting(text, || number.parse().map_err(invalid))
}

impl TenantFlags {
    fn name(&self) -> TenantName {
        match (self.bucket.clone(), self.user.clone()) {
            (Some(bucket), _) => TenantName::Bucket(bucket),
            (None, Some(user)) => TenantName::User(user),
            (None, None) if self.jobs => TenantName::BuiltIn(BuiltInName::Jobs),
            (None, None) => TenantName::BuiltIn(BuiltInName::Repair),
        }
    }
}

/// Runs `enfilade qos`.
pub(crate) async fn run(command: &QosCommand) -> Result<()> {
    match command {
        QosCommand::Set(args) => {
            let values = PolicyValues {
                bandwidth: args.bandwidth.map(|setting| setting.0),
                requests: args.requests.map(|setting| setting.0),
                share: args.share.map(|setting| setting.0),
            };
            if values == PolicyValues::default() {
                bail!("nothing to set: give --bandwidth, --requests or --share");
            }
            let tenant = args.tenant.name();
            let change = PolicyChange { tenant, values };
            let policy = client(&args.admin)?.post("qos", &change).await?;
            print_policy(&args.admin, &policy)
        }
        QosCommand::List(args) => {
            show(args, "qos", |all: &TenantPolicies| {
                let (table, shares) = (format_policies(&all.policies), all.shares);
                format!("{table}\nthe shares that are set add up to {shares} %\n")
            })
            .await
        }
        QosCommand::Show(args) => {
            let all: TenantPolicies = client(&args.admin)?.get("qos").await?;
            let tenant = args.tenant.name();
            let policy = all.policies.iter().find(|policy| policy.tenant == tenant);
            let tenant = printable(&tenant.to_string());
            let missing = || format!("{tenant} has no QoS policy; see `enfilade qos list`");
            print_policy(&args.admin, policy.with_context(missing)?)
        }
        QosCommand::Remove(args) => {
            let (admin, tenant) = (client(&args.admin)?, args.tenant.name());
            let policy: TenantPolicy = admin.post("qos/remove", &tenant).await?;
            let tenant = printable(&tenant.to_string());
            print(&args.admin, &policy, || {
                format!("removed the QoS policy of {tenant}\n")
            })
        }
    }
}

fn print_policy(args: &AdminArgs, policy: &TenantPolicy) -> Result<()> {
    print(args, policy, || {
        format_policies(std::slice::from_ref(policy))
    })
}

fn format_policies(policies: &[TenantPolicy]) -> String {
    let cell = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let row = |policy: &TenantPolicy| {
        let bandwidth = policy.bandwidth.map(ByteSize::bytes);
        let share = policy.share.map(|share| format!("{share} %"));
        let default = (policy.default_share).map(|share| format!("{share} % (default)"));
        vec![
            policy.tenant.to_string(),
            cell(bandwidth.map(|bytes| format!("{bytes}/s"))),
            cell(policy.requests.map(|count| format!("{count}/s"))),
            cell(share.or(default)),
        ]
    };
    let head = ["TENANT", "BANDWIDTH", "REQUESTS", "SHARE"].map(str::to_owned);
    let rows = std::iter::once(head.to_vec()).chain(policies.iter().map(row));
    table(&Vec::from_iter(rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_with_their_units_or_removed() {
        assert_eq!(bandwidth("2MiB/s"), Ok(Setting(Some(2 << 20))));
        assert_eq!(share("40%"), Ok(Setting(Some(40))));
        assert_eq!(requests("none"), Ok(Setting(None)));
        for text in ["", "-1", "fast"] {
            assert!(bandwidth(text).is_err() && requests(text).is_err() && share(text).is_err());
        }
    }
}
