//! The secrets and the security overrides of the process of `up`.

use std::io::ErrorKind;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use enfilade_admin::api::routes::Admin;
use enfilade_host::os;
use enfilade_host::security::Overrides;
use enfilade_host::settings::kms::KmsConfig;
use enfilade_host::settings::tls::TlsConfig;
use enfilade_host::transport::{Configured, Transport};

use super::args::UpArgs;
use super::prepare::PreparedFolder;

/// Validates the flags that override the cluster's settings, and changes nothing.
pub(super) fn overrides(args: &UpArgs) -> Result<Overrides> {
    let tls = TlsConfig::from(&args.tls);
    let certificate = tls.load()?;
    let kms = args.vault.config();
    kms.as_ref().map(KmsConfig::load).transpose()?;
    let is_local = args.s3.ip().is_loopback() && args.admin.ip().is_loopback();
    Ok(Overrides {
        access: args.access,
        certificate,
        requires_tls: tls.required,
        plaintext_from: args.plaintext_from.clone(),
        trusted_proxies: args.trusted_proxies.clone(),
        domain: args.domain.clone(),
        audit: args.audit.settings()?,
        kms,
        log_folder: args.data.join("log"),
        hosts: if is_local {
            Vec::new()
        } else {
            os::host_names()
        },
        is_embedded: true,
    })
}

/// Opens the state in the folder, and links the certificate into it, where commands find it.
pub(super) fn open_admin(
    args: &UpArgs,
    prepared: &PreparedFolder,
    overrides: Overrides,
) -> Result<Arc<Admin>> {
    let layout = &prepared.layout;
    let link = layout.certificate_link();
    let linked = match (std::fs::remove_file(&link), &overrides.certificate) {
        (Err(error), _) if error.kind() != ErrorKind::NotFound => Err(error),
        (_, Some(files)) => std::os::unix::fs::symlink(files.certificate_file(), &link),
        (_, None) => Ok(()),
    };
    linked.with_context(|| format!("cannot replace {}", link.display()))?;
    let configured = Configured {
        token: prepared.token.clone(),
        root: prepared.credentials.clone(),
        requires_tls: TlsConfig::from(&args.tls).required,
        is_embedded: true,
        token_file: Some(layout.token()),
    };
    let transport = Transport::open(layout.root(), configured)?;
    crate::role::open_admin(layout.root(), transport, overrides)
}
