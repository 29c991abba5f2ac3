//! Converts the further settings of a remote from and to their JSON.

use enfilade_gateway::remotes::{Price, Remote, RemoteKind};
use enfilade_remote::{Checksum, RemoteError};
use serde_json::Value;

use crate::model::remotes::RemoteOptions;

/// Prices are stored in billionths.
const UNIT: f64 = 1e9;

/// The highest price. It leaves room for any currency.
const PRICE_MAX: f64 = 1e6;

pub(super) fn apply(remote: &mut Remote, new: &RemoteOptions) -> Result<(), RemoteError> {
    let general = RemoteOptions {
        proxy: new.proxy.clone(),
        virtual_hosted: new.virtual_hosted,
        bandwidth: new.bandwidth,
        read_back: new.read_back.filter(|_| remote.kind == RemoteKind::Bucket),
        ..RemoteOptions::default()
    };
    if general != *new && !remote.is_cloud() {
        let text = "classes, restores, verification, SSE-KMS and prices apply only to cloud tiers";
        return Err(RemoteError::Rejected(text.to_owned()));
    }
    let options = &mut remote.options;
    for (field, value) in [
        (&mut options.proxy, &new.proxy),
        (&mut options.kms_key, &new.sse_kms_key),
        (&mut options.storage_class, &new.storage_class),
    ] {
        if let Some(value) = value {
            *field = (!value.is_empty()).then(|| value.clone());
        }
    }
    options.virtual_hosted = new.virtual_hosted.unwrap_or(options.virtual_hosted);
    options.bandwidth = new.bandwidth.or(options.bandwidth).filter(|rate| *rate > 0);
    options.minimum_days = new.minimum_days.or(options.minimum_days);
    options.restore_speed = new.restore_speed.unwrap_or(options.restore_speed);
    options.restore_days = new.restore_days.or(options.restore_days);
    options.read_back = new.read_back.unwrap_or(options.read_back);
    options.shows_offline = new.show_offline.unwrap_or(options.shows_offline);
    options.normalize(&remote.endpoint)?;
    for (name, amount) in &new.prices {
        let kind: Price = serde_json::from_value(Value::from(name.as_str()))
            .map_err(|error| RemoteError::Rejected(format!("invalid --price: {error}")))?;
        match amount.parse::<f64>() {
            _ if amount.is_empty() => remote.prices.remove(&kind),
            Ok(amount @ 0.0..=PRICE_MAX) => {
                remote.prices.insert(kind, (amount * UNIT).round() as u64)
            }
            _ => {
                return Err(RemoteError::Rejected(format!(
                    "invalid --price for {name}: expected a number from 0 to {PRICE_MAX}, such as \
                     0.005"
                )));
            }
        };
    }
    Ok(())
}

pub(super) fn describe(remote: &Remote) -> RemoteOptions {
    let (options, is_cloud) = (&remote.options, remote.is_cloud());
    let price = |(kind, amount): (&Price, &u64)| {
        let name = serde_json::to_value(kind).ok()?.as_str()?.to_owned();
        Some((name, (*amount as f64 / UNIT).to_string()))
    };
    RemoteOptions {
        proxy: options.proxy.clone(),
        virtual_hosted: options.virtual_hosted.then_some(true),
        bandwidth: options.bandwidth,
        sse_kms_key: options.kms_key.clone(),
        storage_class: options.storage_class.clone(),
        minimum_days: is_cloud.then(|| options.billed_days(&remote.endpoint.location)),
        restore_speed: is_cloud.then_some(options.restore_speed),
        restore_days: is_cloud.then(|| options.restored_days()),
        read_back: (is_cloud || options.read_back).then_some(options.read_back),
        show_offline: remote.archives().then_some(options.shows_offline),
        prices: remote.prices.iter().filter_map(price).collect(),
    }
}

pub(super) fn verification(remote: &Remote) -> Option<String> {
    let method = remote
        .options
        .trusted_checksum()
        .map_or("read-back", Checksum::name);
    (remote.kind == RemoteKind::Tier).then(|| method.to_owned())
}
