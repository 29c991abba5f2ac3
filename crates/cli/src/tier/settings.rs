//! The flags of `tier add` and `tier update` that remotes lack.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use enfilade_admin::model::remotes::RemoteSettings;
use enfilade_host::parse;
use enfilade_remote::RestoreSpeed;

/// The settings of a tier.
#[derive(Debug, Default, Args)]
pub struct TierArgs {
    /// Time for which the copies of deleted objects stay on the tier. It must exceed the age of
    /// any metadata backup that may be restored [default: 2d].
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    keep_deleted: Option<u64>,
    /// Days after which a pack of small objects is rewritten to erase a single deleted one. Each
    /// rewrite transfers the whole pack [default: 180 for a new, empty tier, and otherwise 7].
    #[arg(long, value_name = "DAYS", value_parser = parse::days)]
    erase_days: Option<u32>,
    /// The provider's class for new data, such as STANDARD_IA, GLACIER, DEEP_ARCHIVE, Azure's
    /// Archive or Google's COLDLINE; empty for the bucket's default.
    #[arg(long, value_name = "CLASS")]
    storage_class: Option<String>,
    /// Days that the provider bills for an object at least [default: those of the class].
    #[arg(long, value_name = "DAYS", value_parser = parse::days)]
    minimum_days: Option<u32>,
    /// Speed, and so price, of restores from an offline class [default: standard].
    #[arg(long, value_name = "SPEED")]
    #[arg(value_parser = PossibleValuesParser::new(["bulk", "standard", "expedited"]).map(speed))]
    restore_speed: Option<RestoreSpeed>,
    /// Days for which the provider keeps a restored copy online [default: 7].
    #[arg(long, value_name = "DAYS", value_parser = parse::days)]
    restore_days: Option<u32>,
    /// Shows S3 clients GLACIER or DEEP_ARCHIVE instead of the name of an archive tier, so that
    /// their restore commands work [default: true for a new archive tier].
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    show_offline: Option<bool>,
    /// `checksum` trusts the provider's checksum if a probe shows that it is enforced; `read-back`
    /// downloads every upload [default: checksum].
    #[arg(long, value_name = "METHOD", value_parser = ["checksum", "read-back"])]
    verify: Option<String>,
    /// Asks S3 to encrypt every upload with this KMS key; empty for none.
    #[arg(long, value_name = "KEY")]
    sse_kms_key: Option<String>,
    /// Prices for estimates and budgets, such as write=0.005,download=0.09. Kinds: write, read and
    /// restore per 1,000 requests; upload, download and retrieval per GiB; storage, and restored
    /// (for the online copy of a restore), per GiB and month.
    #[arg(long, value_name = "KIND=AMOUNT", value_delimiter = ',', value_parser = price)]
    price: Vec<(String, String)>,
}

impl TierArgs {
    /// Only `--verify`, which applies to remote buckets too.
    pub(crate) fn verifying(verify: Option<String>) -> Self {
        Self {
            verify,
            ..Self::default()
        }
    }

    /// Adds the flags that were given.
    pub(crate) fn apply(&self, settings: &mut RemoteSettings) {
        settings.keep_deleted_seconds = self.keep_deleted;
        settings.erase_days = self.erase_days;
        let options = &mut settings.options;
        options.storage_class.clone_from(&self.storage_class);
        options.sse_kms_key.clone_from(&self.sse_kms_key);
        options.minimum_days = self.minimum_days;
        options.restore_speed = self.restore_speed;
        options.restore_days = self.restore_days;
        options.show_offline = self.show_offline;
        options.read_back = self
            .verify
            .as_ref()
            .map(|method| !method.eq_ignore_ascii_case("checksum"));
        options.prices = self.price.iter().cloned().collect();
    }
}

fn speed(name: String) -> RestoreSpeed {
    serde_json::from_value(name.to_ascii_lowercase().into()).unwrap_or_default()
}

fn price(text: &str) -> Result<(String, String), String> {
    let (kind, amount) = text
        .split_once('=')
        .ok_or("expected a price such as write=0.005")?;
    Ok((kind.trim().to_owned(), amount.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keywords_keep_their_meaning_in_upper_case() {
        assert_eq!(speed("BULK".to_owned()), RestoreSpeed::Bulk);
        let args = TierArgs {
            verify: Some("READ-BACK".to_owned()),
            ..TierArgs::default()
        };
        let mut settings = RemoteSettings::default();
        args.apply(&mut settings);
        assert_eq!(settings.options.read_back, Some(true));
    }
}
