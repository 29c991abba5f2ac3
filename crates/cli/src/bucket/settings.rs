//! `enfilade bucket set` and `enfilade bucket show`.

use std::fmt::Write as _;

use anyhow::{Result, bail};
use clap::builder::{NonEmptyStringValueParser, TypedValueParser as _};
use clap::{ArgGroup, Args, ValueEnum};
use enfilade_admin::model::bucket_settings::{
    BucketCompression, BucketSettings, Estimate, EstimateRequest, Etag, SetBucket,
};
use enfilade_admin::model::jobs::Job;
use enfilade_host::parse;
use enfilade_host::plural::counted;
use enfilade_placement::units::ByteSize;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Serialize;

use crate::cluster::job;
use crate::commands::{client, print, say};
use crate::{AdminArgs, commands};

/// Flags of `bucket show`.
#[derive(Debug, Clone, Args)]
pub struct ShowArgs {
    /// Bucket name.
    #[arg(value_parser = NonEmptyStringValueParser::new().try_map(|it| parse::bucket(&it)))]
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Flags of `bucket set`.
#[derive(Debug, Clone, Args)]
#[command(group(ArgGroup::new("setting").required(true).multiple(true)))]
#[command(group(
    ArgGroup::new("job")
        .args(["class", "extract", "extract_encrypted", "extract_again"])
        .multiple(true)
))]
pub struct SetArgs {
    /// Bucket name.
    #[arg(value_parser = NonEmptyStringValueParser::new().try_map(|it| parse::bucket(&it)))]
    name: String,
    /// ETag algorithm for new objects.
    ///
    /// `fast` avoids MD5. It is the CRC-64/NVME and the length as 32 hexadecimal digits, followed
    /// by `-1`, so clients treat it as a multipart ETag and do not compare it with their own MD5.
    /// Checksum headers and Content-MD5 are still verified. Deliberate collisions are easier to
    /// construct than with MD5; accidental ones have a probability of 2^-64.
    #[arg(long, value_name = "KIND", value_enum, group = "setting")]
    etag: Option<Etag>,
    /// Storage class of the bucket. A job converts the existing objects.
    #[arg(long, value_name = "CLASS", group = "setting")]
    class: Option<String>,
    /// Also converts objects whose class was chosen by a request or a rule.
    #[arg(long, requires = "class")]
    all: bool,
    /// Shows the bytes to rewrite and the space gained, and changes nothing.
    #[arg(long, requires = "class")]
    dry_run: bool,
    /// Shows a progress bar until the jobs end, and exits with 1 unless they succeeded.
    #[arg(long, requires = "job")]
    wait: bool,
    /// Compression of new objects.
    #[arg(long, value_name = "KIND", value_enum, group = "setting")]
    compression: Option<BucketCompression>,
    /// Whether encrypted objects are compressed too. Their stored size then reveals something about
    /// their content.
    #[arg(long, value_name = "SWITCH", value_enum, group = "setting")]
    compress_encrypted: Option<Switch>,
    /// Whether file types, image sizes, codecs and columns are extracted for `enfilade search`.
    /// `on` starts a job for the existing objects; `off` keeps the fields that they have.
    #[arg(long, value_name = "SWITCH", value_enum, group = "setting")]
    extract: Option<Switch>,
    /// Whether SSE-S3 and SSE-KMS objects are extracted too. Their fields are stored unencrypted;
    /// `off` removes them.
    #[arg(long, value_name = "SWITCH", value_enum, group = "setting")]
    extract_encrypted: Option<Switch>,
    /// Extracts all objects again, as is needed after a change of the external extractor.
    #[arg(long, group = "setting")]
    extract_again: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// The JSON output of `bucket set`.
#[derive(Serialize)]
struct Changed<'a> {
    #[serde(flatten)]
    settings: &'a BucketSettings,
    #[serde(skip_serializing_if = "Option::is_none")]
    estimate: Option<&'a Estimate>,
}

fn path(name: &str) -> String {
    format!("buckets/{}", utf8_percent_encode(name, NON_ALPHANUMERIC))
}

/// Runs `bucket show`.
pub(super) async fn show(args: &ShowArgs) -> Result<()> {
    commands::show(&args.admin, &path(&args.name), describe).await
}

/// Runs `bucket set`.
pub(super) async fn set(args: &SetArgs) -> Result<()> {
    let (admin, mut estimate) = (&args.admin, None);
    if let Some(class) = &args.class {
        let complete = estimate_conversion(args, class).await?;
        let text = describe_estimate(&args.name, class, &complete);
        match args.dry_run {
            true => print(admin, &complete, || text + "dry run: nothing was changed\n")?,
            false if admin.json => {}
            false => say(&text)?,
        }
        if let Some(refusal) = &complete.refusal {
            bail!("{refusal}");
        }
        if args.dry_run {
            return Ok(());
        }
        estimate = Some(complete);
    }
    let request = SetBucket {
        etag: args.etag,
        class: args.class.clone(),
        all: args.all,
        compression: args.compression,
        compress_encrypted: args.compress_encrypted.map(|switch| switch == Switch::On),
        extract: args.extract.map(|switch| switch == Switch::On),
        extract_encrypted: args.extract_encrypted.map(|switch| switch == Switch::On),
        extract_again: args.extract_again,
    };
    let client = client(admin)?;
    let settings: BucketSettings = client.post(&path(&args.name), &request).await?;
    let jobs = [
        request.class.as_ref().and(settings.conversion.as_ref()),
        request.extraction().and(settings.extraction.as_ref()),
        request.extraction().and(settings.field_removal.as_ref()),
    ];
    if args.wait && jobs.iter().any(Option::is_some) {
        if !admin.json {
            say(&describe_change(&request, &settings))?;
        }
        for id in jobs.into_iter().flatten() {
            let started: Job = client.get(&format!("jobs/{id}")).await?;
            job::follow(admin, started, true).await?;
        }
        return Ok(());
    }
    let changed = Changed {
        settings: &settings,
        estimate: estimate.as_ref(),
    };
    print(admin, &changed, || describe_change(&request, &settings))
}

async fn estimate_conversion(args: &SetArgs, class: &str) -> Result<Estimate> {
    let (client, route) = (client(&args.admin)?, path(&args.name) + "/estimate");
    let mut request = EstimateRequest {
        class: class.to_owned(),
        all: args.all,
        previous: None,
    };
    loop {
        let estimate: Estimate = client.post(&route, &request).await?;
        if estimate.next.is_none() {
            return Ok(estimate);
        }
        request.previous = Some(estimate);
    }
}

fn describe_estimate(name: &str, class: &str, estimate: &Estimate) -> String {
    let (size, objects) = (ByteSize::bytes, |count| counted(count, "object", "objects"));
    let (before, after) = (estimate.raw_bytes_before, estimate.raw_bytes_after);
    let direction = if after > before { "lost" } else { "gained" };
    let mut text = format!(
        "conversion of bucket {name} to class {class}\n\
         to convert  {}, {}\n\
         to rewrite  {}, without compressing or decompressing anything\n\
         raw space   {} now, {} afterwards: {} {direction}\n\
         free space  {} needed, {} available\n",
        objects(estimate.objects),
        size(estimate.bytes),
        size(estimate.rewrite_bytes),
        size(before),
        size(after),
        size(before.abs_diff(after)),
        size(estimate.needed_bytes),
        size(estimate.available_bytes),
    );
    if let Some(warning) = &estimate.warning {
        let _ = writeln!(text, "warning     less protection: {warning}");
    }
    if estimate.kept_objects > 0 {
        let _ = writeln!(
            text,
            "left alone  {} in a class that a request or a rule chose; --all converts those too",
            objects(estimate.kept_objects)
        );
    }
    text
}

const fn etag_name(etag: Etag) -> &'static str {
    match etag {
        Etag::Md5 => "MD5",
        Etag::Fast => "fast",
    }
}

fn compression(settings: &BucketSettings) -> String {
    let kind = match settings.compression {
        BucketCompression::Off => return "off".to_owned(),
        BucketCompression::Zstd => "zstd",
        BucketCompression::Inherit => "inherited from the class",
    };
    match settings.compress_encrypted {
        true => format!("{kind}, also for encrypted objects"),
        false => format!("{kind}, except for encrypted objects"),
    }
}

const fn extraction(settings: &BucketSettings) -> &'static str {
    match (settings.extract, settings.extract_encrypted) {
        (false, _) => "off",
        (true, false) => "on, except for encrypted objects",
        (true, true) => "on, except for SSE-C objects",
    }
}

fn describe(settings: &BucketSettings) -> String {
    let mut text = format!(
        "name         {}\nclass        {}\ncompression  {}\netag         {}\n",
        settings.name,
        settings.class,
        compression(settings),
        etag_name(settings.etag)
    );
    let _ = writeln!(text, "extraction   {}", extraction(settings));
    if let Some(id) = &settings.conversion {
        let _ = writeln!(text, "conversion   job {id}");
    }
    if let Some(id) = &settings.extraction {
        let _ = writeln!(text, "backfill     job {id}");
    }
    if let Some(id) = &settings.field_removal {
        let _ = writeln!(text, "removal      job {id}");
    }
    text
}

/// One line for each setting that was given.
fn describe_change(request: &SetBucket, settings: &BucketSettings) -> String {
    let (name, mut text) = (&settings.name, String::new());
    if request.etag.is_some() {
        let kind = etag_name(settings.etag);
        let _ = writeln!(text, "bucket {name}: ETags of new objects are {kind}");
    }
    if request.compression.is_some() || request.compress_encrypted.is_some() {
        let kind = compression(settings);
        let _ = writeln!(text, "bucket {name}: compression of new objects is {kind}");
    }
    if request.extraction().is_some() {
        let state = extraction(settings);
        let _ = writeln!(text, "bucket {name}: extraction is {state}");
        for (job, work) in [
            (&settings.extraction, "extracts the existing objects"),
            (
                &settings.field_removal,
                "removes the fields of encrypted objects",
            ),
        ] {
            if let Some(id) = job {
                let follow = format!("follow it with `enfilade job show {id} --wait`");
                let _ = writeln!(text, "job {id} {work}; {follow}");
            }
        }
    }
    if let (Some(class), Some(id)) = (&request.class, &settings.conversion) {
        let _ = writeln!(
            text,
            "bucket {name}: new objects are stored in class {class}\n\
             started job {id}; follow it with `enfilade job show {id} --wait`"
        );
    }
    text
}
