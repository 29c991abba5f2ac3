//! `enfilade bucket du`: the usage counters of buckets, and the space that their versions take.

use anyhow::Result;
use clap::Args;
use enfilade_admin::client::AdminClient;
use enfilade_admin::model::BucketUsage;
use enfilade_admin::model::survey::{Breakdown, Sizes, SurveyPage};
use enfilade_host::parse;
use enfilade_placement::units::ByteSize;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::commands::{client, print};
use crate::{AdminArgs, render};

/// Flags of `bucket du`.
#[derive(Debug, Clone, Args)]
pub struct DuArgs {
    /// Bucket name [default: all buckets].
    #[arg(value_parser = parse::bucket)]
    pub name: Option<String>,
    /// Shows only the counters, without a scan of the records.
    #[arg(long)]
    pub(crate) quick: bool,
    #[command(flatten)]
    pub admin: AdminArgs,
}

/// The output for one bucket.
#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    counters: BucketUsage,
    #[serde(flatten)]
    total: Option<Sizes>,
    #[serde(flatten)]
    breakdown: Option<Breakdown>,
}

pub(super) async fn run(args: &DuArgs) -> Result<()> {
    let client = client(&args.admin)?;
    if let Some(name) = &args.name {
        let report = report(&client, name, args.quick).await?;
        return print(&args.admin, &report, || format_report(&report));
    }
    let mut reports = Vec::new();
    for name in client.get::<Vec<String>>("buckets").await? {
        match report(&client, &name, args.quick).await {
            Ok(report) => reports.push(report),
            Err(error) => {
                // A bucket that has been deleted meanwhile is left out.
                if client.get::<Vec<String>>("buckets").await?.contains(&name) {
                    return Err(error);
                }
            }
        }
    }
    print(&args.admin, &reports, || {
        let section =
            |one: &Report| format!("bucket {}\n{}", one.counters.name, format_report(one));
        match reports.is_empty() {
            true => "no buckets\n".to_owned(),
            false => reports.iter().map(section).collect::<Vec<_>>().join("\n"),
        }
    })
}

async fn report(client: &AdminClient, name: &str, quick: bool) -> Result<Report> {
    let bucket = format!("buckets/{}", utf8_percent_encode(name, NON_ALPHANUMERIC));
    let counters: BucketUsage = client.get(&format!("{bucket}/usage")).await?;
    let breakdown = match !quick {
        true => Some(survey(client, &bucket).await?),
        false => None,
    };
    Ok(Report {
        counters,
        total: breakdown.as_ref().map(Breakdown::total),
        breakdown,
    })
}

async fn survey(client: &AdminClient, bucket: &str) -> Result<Breakdown> {
    let (mut sum, mut path) = (Breakdown::default(), format!("{bucket}/survey"));
    loop {
        let page: SurveyPage = client.get(&path).await?;
        sum.merge(&page.breakdown);
        match page.next {
            Some(next) => path = format!("{bucket}/survey?after={next}"),
            None => return Ok(sum),
        }
    }
}

fn format_report(report: &Report) -> String {
    let counters = render::usage(&report.counters);
    let Some(breakdown) = &report.breakdown else {
        return counters;
    };
    let row = |name: String, sizes: Sizes| {
        let size = |bytes| ByteSize::bytes(bytes).to_string();
        vec![
            name,
            sizes.versions.to_string(),
            size(sizes.logical_bytes),
            size(sizes.stored_bytes),
            size(sizes.raw_bytes),
            size(sizes.inline_bytes),
        ]
    };
    let head = [
        "CLASS",
        "VERSIONS",
        "LOGICAL",
        "STORED",
        "RAW",
        "RAW INLINE",
    ];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    let (classes, tiers) = (breakdown.classes.iter(), breakdown.tiers.iter());
    rows.extend(classes.map(|one| row(one.class.clone(), one.sizes)));
    rows.extend(tiers.map(|one| row(format!("only on {}", one.tier), one.sizes)));
    rows.push(row("total".to_owned(), breakdown.total()));
    format!("{counters}\n{}", render::table(&rows))
}
