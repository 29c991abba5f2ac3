//! `enfilade bucket import`.

use anyhow::{Context as _, Result, anyhow, bail};
use clap::Args;
use enfilade_admin::model::import::ImportRequest;
use enfilade_admin::model::jobs::Job;
use enfilade_gateway::import::check_bucket_name;
use enfilade_gateway::jobs::JobState;

use crate::AdminArgs;
use crate::cluster::job;
use crate::commands::{client, print};
use crate::remote::{self, AccessArgs};

/// Flags of `bucket import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The bucket to create. An s3:// URL alone names both the source and the new bucket.
    bucket: String,
    /// The source, s3://BUCKET[/PREFIX]. It is registered as the remote import-BUCKET.
    url: Option<String>,
    /// A registered remote bucket as the source, instead of a URL.
    #[arg(long, value_name = "REMOTE", conflicts_with_all = ["url", "AccessArgs"])]
    from: Option<String>,
    #[command(flatten)]
    access: AccessArgs,
    /// Finishes without the versions that cannot be read, such as archived ones.
    #[arg(long)]
    skip_unreadable: bool,
    /// Finishes without the object locks and the encryption that cannot be kept.
    #[arg(long)]
    accept_loss: bool,
    /// Waits until all data has been copied.
    #[arg(long)]
    wait: bool,
    /// Examines every version, reports what the import would, and creates no bucket.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The bucket's name, and the source's URL if one is given.
fn names<'a>(first: &'a str, second: Option<&'a str>) -> Result<(&'a str, Option<&'a str>)> {
    let (name, url) = match (first.strip_prefix("s3://"), second) {
        (Some(path), None) => (path.split('/').next().unwrap_or(path), Some(first)),
        (Some(_), Some(_)) => bail!("the new bucket comes first: bucket import BUCKET s3://SOURCE"),
        (None, url) => (first, url),
    };
    if url.is_some_and(|url| !url.starts_with("s3://")) {
        bail!("the source must be s3://BUCKET[/PREFIX]; give its server with --endpoint URL");
    }
    check_bucket_name(name).map_err(|error| anyhow!(error))?;
    Ok((name, url))
}

pub(super) async fn run(args: &ImportArgs) -> Result<()> {
    let (name, url) = names(&args.bucket, args.url.as_deref())?;
    let client = client(&args.admin)?;
    let from = match (&args.from, url) {
        (Some(from), None) => from.clone(),
        (None, Some(url)) => {
            // The name of a remote has at most 63 characters.
            let from = format!("import-{name:.56}");
            remote::register(&client, &from, url, &args.access).await?;
            from
        }
        _ => bail!("give the source either as s3://BUCKET[/PREFIX] or with --from REMOTE"),
    };
    let request = ImportRequest {
        from,
        dry_run: args.dry_run,
        skip_unreadable: args.skip_unreadable,
        accept_loss: args.accept_loss,
    };
    let path = format!("buckets/{name}/import");
    let listing: Job = client.post(&path, &request).await?;
    if !args.wait || args.dry_run {
        return job::follow(&args.admin, listing, false).await;
    }
    let listing = job::wait(&args.admin, listing).await?;
    if !args.admin.json || listing.state != JobState::Done {
        job::conclude(&args.admin, &listing).await?;
    }
    // Jobs are listed from the oldest, and the copy is the bucket's first recall since the listing.
    let jobs: Vec<Job> = client.get("jobs").await?;
    let mut later = jobs.into_iter().skip_while(|job| job.id != listing.id);
    let copy = later.find(|job| job.kind == "recall" && job.subject == listing.subject);
    let copy = copy.context("cannot find the job that copies the data; see `enfilade job list`")?;
    let copy = job::wait(&args.admin, copy).await?;
    if args.admin.json && copy.state == JobState::Done && copy.failed == 0 {
        let both = serde_json::json!({ "listing": listing, "copy": copy });
        return print(&args.admin, &both, String::new);
    }
    job::conclude(&args.admin, &copy).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bucket_is_named_first_or_after_its_source() {
        let url = Some("s3://old/2024");
        assert_eq!(names("s3://old/2024", None).unwrap(), ("old", url));
        assert_eq!(names("new", url).unwrap(), ("new", url));
        assert_eq!(names("new", None).unwrap(), ("new", None));
        for (first, second) in [
            ("s3://old", Some("new")),
            ("new", Some("https://old")),
            ("../new", url),
            ("s3://", None),
        ] {
            assert!(names(first, second).is_err(), "{first}");
        }
    }
}
