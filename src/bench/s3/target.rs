//! Finds the server and the credentials of `bench s3`.

use anyhow::{Context as _, Result};
use enfilade_cli::identity::read_text;
use enfilade_cli::remote::credentials;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::layout::Layout;
use enfilade_host::run_file::RunFile;
use enfilade_remote::s3::S3Client;
use enfilade_remote::{Credentials, Endpoint, Location};

use crate::bench::args::BenchS3Args;

const ENDPOINT_DEFAULT: &str = "http://127.0.0.1:9000";

/// A bucket with a random name, which does not exist yet.
pub(super) struct Target {
    pub(super) url: String,
    pub(super) bucket: String,
    pub(super) s3: S3Client,
}

impl Target {
    pub(super) fn resolve(args: &BenchS3Args) -> Result<Self> {
        let layout = Layout::new(&args.data);
        let url = args.endpoint.clone().unwrap_or_else(|| {
            let run = RunFile::read(&layout).ok().flatten();
            let scheme = args.ca_file.as_ref().map_or("http", |_| "https");
            run.map_or(ENDPOINT_DEFAULT.to_owned(), |run| {
                format!("{scheme}://{}", run.s3)
            })
        });
        let bucket = format!("enfilade-bench-{:016x}", rand::random::<u64>());
        let endpoint = Endpoint {
            location: Location::S3 {
                bucket: bucket.clone(),
                prefix: String::new(),
            },
            endpoint: Some(url.clone()),
            region: args.region.clone(),
            ca_pem: args.ca_file.as_deref().map(read_text).transpose()?,
        };
        endpoint.validate()?;
        let s3 = S3Client::open(&endpoint, &find_credentials(args, &layout)?)?;
        Ok(Self { url, bucket, s3 })
    }
}

fn find_credentials(args: &BenchS3Args, layout: &Layout) -> Result<Credentials> {
    if let Some(path) = &args.credentials_file {
        let context = || format!("cannot use the credentials file {}", path.display());
        return credentials::keys(&read_text(path)?).with_context(context);
    }
    let get = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
    let aws = get("AWS_ACCESS_KEY_ID").zip(get("AWS_SECRET_ACCESS_KEY"));
    if args.endpoint.is_some() && aws.is_some() {
        // With both keys set, the ambient credentials are these keys and their session token.
        return Ok(Credentials::Ambient);
    }
    if let Some((access, secret)) = get("ENFILADE_ACCESS_KEY").zip(get("ENFILADE_SECRET_KEY")) {
        return credentials::pair(&access, &secret);
    }
    let root = RootCredentials::find(&layout.credentials()).context(
        "cannot sign requests; give --credentials-file, or --endpoint with AWS_ACCESS_KEY_ID and \
         AWS_SECRET_ACCESS_KEY",
    )?;
    credentials::pair(&root.user, &root.password)
}
