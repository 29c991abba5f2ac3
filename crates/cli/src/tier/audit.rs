//! `enfilade tier audit` and `enfilade tier recover`.

use std::fmt::Write as _;

use anyhow::{Result, bail, ensure};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use enfilade_admin::model::remotes::RemoteJson;
use enfilade_admin::model::tier_audit::{Audit, AuditRequest, RecoverRequest};
use enfilade_gateway::jobs::JobState;
use enfilade_placement::units::ByteSize;

use crate::AdminArgs;
use crate::cluster::job;
use crate::commands::{client, print};
use crate::identity::item;

/// Flags of `tier audit`.
#[derive(Debug, Args)]
pub struct AuditArgs {
    /// Check lengths and manifests, without reading the data.
    #[arg(long)]
    quick: bool,
    /// Also compare the provider's checksums, and read a few chunks that are chosen at random.
    #[arg(long, conflicts_with = "quick")]
    sample: bool,
    /// Replace damaged copies, rewrite manifests, and delete garbage.
    #[arg(long)]
    repair: bool,
    #[command(flatten)]
    target: Target,
}

/// Flags of `tier recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Only count the objects and bytes that would be recovered.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct Target {
    /// The tier; optional if there is only one.
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    tier: Option<String>,
    /// Wait for the result. This is the default.
    #[arg(long, conflicts_with = "no_wait")]
    wait: bool,
    /// Start the work in the background, and return.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Target {
    /// The tier that was named, or the only one.
    async fn name(&self) -> Result<String> {
        if let Some(name) = &self.tier {
            return Ok(name.clone());
        }
        let tiers: Vec<RemoteJson> = client(&self.admin)?.get(super::PATH).await?;
        let names: Vec<&str> = tiers.iter().map(|tier| tier.name.as_str()).collect();
        match names[..] {
            [] => bail!("the cluster has no tier; add one with `enfilade tier add`"),
            [only] => Ok(only.to_owned()),
            _ => bail!(
                "the cluster has several tiers; name one of {}",
                names.join(", ")
            ),
        }
    }
}

fn route(tier: &str, action: &str) -> String {
    format!("{}/{action}", item(super::PATH, tier))
}

/// Runs `enfilade tier recover`.
pub(super) async fn recover(RecoverArgs { dry_run, target }: RecoverArgs) -> Result<()> {
    let tier = target.name().await?;
    let (path, request) = (route(&tier, "recover"), RecoverRequest { dry_run });
    let started = client(&target.admin)?.post(&path, &request).await?;
    job::follow(&target.admin, started, !target.no_wait).await
}

/// Runs `enfilade tier audit`.
pub(super) async fn audit(
    AuditArgs {
        quick,
        sample,
        repair,
        target,
    }: AuditArgs,
) -> Result<()> {
    let (admin, request) = (
        &target.admin,
        AuditRequest {
            quick,
            sample,
            repair,
        },
    );
    let tier = target.name().await?;
    let started: Audit = client(admin)?
        .post(&route(&tier, "audit"), &request)
        .await?;
    if target.no_wait {
        let (copies, unreferenced) = (&started.copies.id, &started.unreferenced.id);
        return print(admin, &started, || {
            format!("started jobs {copies} and {unreferenced}; see `enfilade job show ID --wait`\n")
        });
    }
    let audit = Audit {
        copies: job::wait(admin, started.copies).await?,
        unreferenced: job::wait(admin, started.unreferenced).await?,
    };
    print(admin, &audit, || summary(&audit, repair))?;
    for job in [&audit.copies, &audit.unreferenced] {
        match (job.state, &job.error) {
            (JobState::Done, _) => {}
            (_, Some(error)) => bail!("the audit is incomplete: job {} failed: {error}", job.id),
            (state, None) => bail!(
                "the audit is incomplete: job {} was {}",
                job.id,
                state.name()
            ),
        }
    }
    let findings = audit.copies.failed + audit.unreferenced.failed;
    let advice = match repair || audit.copies.failed == 0 {
        true => "",
        false => "; run it again with --repair",
    };
    ensure!(
        findings == 0,
        "the audit of tier {tier} has {findings} open finding(s){advice}"
    );
    Ok(())
}

fn summary(
    Audit {
        copies,
        unreferenced,
    }: &Audit,
    repair: bool,
) -> String {
    let (findings, garbage) = match repair {
        true => ("findings that remain", "removed"),
        false => ("findings", "found"),
    };
    let skipped = |count: u64| match count {
        0 => String::new(),
        count => format!(", {count} skipped"),
    };
    let mut text = format!(
        "checked {} object(s), {}: {} with {findings}{}\n",
        copies.objects,
        ByteSize::bytes(copies.bytes),
        copies.failed,
        skipped(copies.skipped),
    );
    for note in &copies.notes {
        let _ = writeln!(text, "  {note}");
    }
    let _ = writeln!(
        text,
        "listed {} on the tier: {} with {findings}{}; {garbage} {} of garbage",
        match unreferenced.scanned {
            1 => "1 copy".to_owned(),
            count => format!("{count} copies"),
        },
        unreferenced.failed,
        skipped(unreferenced.skipped),
        ByteSize::bytes(unreferenced.bytes),
    );
    for note in &unreferenced.notes {
        let _ = writeln!(text, "  {note}");
    }
    text
}
