//! The flags that name the bucket or user of a quota or a QoS policy.

use anyhow::{Result, anyhow};
use clap::Args;
use enfilade_admin::model::subject::SubjectName;
use enfilade_host::parse;

/// `--bucket` or `--user`.
#[derive(Debug, Clone, Args)]
#[group(id = "subject", required = true, multiple = false)]
pub(crate) struct SubjectArgs {
    /// Bucket name.
    #[arg(long, value_name = "NAME")]
    #[arg(value_parser = parse::bucket)]
    pub(crate) bucket: Option<String>,
    /// User name, or `root`.
    #[arg(long, value_name = "NAME")]
    pub(crate) user: Option<String>,
}

impl SubjectArgs {
    /// # Errors
    /// Unless exactly one of the flags is given.
    pub(crate) fn name(&self) -> Result<SubjectName> {
        let name = SubjectName::new(self.bucket.clone(), self.user.clone());
        name.map_err(|why| anyhow!("{why} with --bucket or --user"))
    }
}
