//! The security settings that all processes share, the authority for clients, and the root
//! password.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use enfilade_crypto::tls::certificate::{Certificate, KeyPairPem};
use enfilade_gateway::kms::Kms;
use enfilade_gateway::remotes::abridged;
use enfilade_host::credentials::RootCredentials;
use enfilade_host::security::{
    Sealed, SecuritySettings, StoredPair, StoredVault, host_of, is_certificate_name, now,
};
use enfilade_host::settings::kms::KmsConfig;
use enfilade_host::transport::policy::PasswordChange;
use enfilade_host::transport::{NamedPassword, random_id};
use enfilade_meta::api::document::Documents;
use enfilade_meta::api::level::Level;
use enfilade_meta::env::spawn_blocking;
use http::request::Parts;
use http::{Method, StatusCode};
use tokio::time::timeout;

use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::{Admin, Starting};
use crate::api::table::Access::{Authenticated, Read, Write};
use crate::api::table::{Route, get, internal, post};
use crate::health::FACTS_TIMEOUT;
use crate::model::identity::Name;
use crate::model::security::{
    Authorities, CertificateInfo, Forced, RootPasswordChange, RotateAuthority, SecurityChange,
    SecurityState, SetCertificate, SetRootPassword, SetVault,
};
use crate::security::{LOCAL_ROUTE, PASSWORD_ROUTE, ProcessQuery, ProcessReport};
use crate::server::FromPeer;

const OVERLAP_MAX: Duration = Duration::from_hours(366 * 24);

/// The most entries of a list. Each request is compared with the networks, and each handshake
/// carries the names.
const LIST_MAX: usize = 256;

pub(in crate::api) fn routes() -> Vec<Route> {
    vec![
        get("/ca", Authenticated, authorities)
            .about("Returns the certificate authority for clients (`security ca`)."),
        get("/security", Read, show).about("Returns the security settings (`security show`)."),
        post("/security", Write, set).about("Changes the given settings (`security set`)."),
        post("/security/close", Write, close)
            .about("Ends plaintext and open metrics for other hosts (`security close`).")
            .fails(
                409,
                "Clients outside the named networks rely on them, or a process is silent.",
            ),
        post("/security/rotate-ca", Write, rotate_authority)
            .about("Replaces the certificate authority (`security rotate-ca`)."),
        post("/security/certificate", Write, set_certificate)
            .about("Gives all processes a certificate (`security certificate`)."),
        post("/security/certificate/remove", Write, remove_certificate)
            .about("Removes that certificate (`security certificate --remove`)."),
        post("/security/vault", Write, set_vault)
            .about("Makes all processes use a Vault (`security vault`).")
            .fails(
                409,
                "The cluster uses another Vault, or a key that is not repeated.",
            ),
        post("/security/vault/remove", Write, remove_vault)
            .about("Removes that Vault (`security vault --remove`). It needs `force`."),
        post("/security/root-password", Write, set_root_password)
            .about("Changes the root password (`security root-password`)."),
        internal(
            Method::POST,
            &format!("/{LOCAL_ROUTE}"),
            Write,
            local_report,
        )
        .about("Reports on this process's certificates, overrides and plaintext clients.")
        .for_peers(),
        internal(
            Method::POST,
            &format!("/{PASSWORD_ROUTE}"),
            Write,
            hand_over_password,
        )
        .about("Hands a root password to another process, over mutual TLS.")
        .for_peers(),
    ]
}

async fn require_level(cluster: &Cluster) -> Result<(), AdminError> {
    cluster
        .require_level(Level::FIFTH, "`enfilade security`")
        .await
}

/// Answers from this process's copy, so that it works without a quorum.
async fn authorities(cluster: Cluster) -> Reply<Authorities> {
    let admin = &cluster.admin;
    let pem = admin.security.settings().trusted_pem(now());
    if pem.is_empty() {
        require_level(&cluster).await?;
        return Err(AdminError::conflict(
            "the cluster has no certificate authority yet, because it has no master key; see \
             `enfilade keyring status`",
        ));
    }
    let address = admin.directory.own_address().ok_or(Starting)?;
    let (host, _) = address.rsplit_once(':').unwrap_or_default();
    let s3 = admin
        .s3
        .get()
        .map(|s3| format!("https://{host}:{}", s3.port()));
    let admin = format!("https://{address}");
    Ok(Json(Authorities { pem, admin, s3 }))
}

async fn show(cluster: Cluster) -> Reply<SecurityState> {
    require_level(&cluster).await?;
    state(&cluster.admin).await.map(Json)
}

/// Makes every process apply the latest settings, and describes them.
pub(super) async fn state(admin: &Arc<Admin>) -> Result<SecurityState, AdminError> {
    fn texts(all: &[impl ToString]) -> Vec<String> {
        all.iter().map(ToString::to_string).collect()
    }
    let followed = timeout(FACTS_TIMEOUT, admin.follow()).await?;
    followed.map_err(AdminError::unavailable)?;
    let survey = admin.survey_security(ProcessQuery { follows: true }).await;
    let (settings, shared) = (
        admin.security.settings(),
        admin.security.ingress.tls().shared(),
    );
    let next = settings.authorities.last().map(|it| it.from());
    Ok(SecurityState {
        open: settings.is_open,
        plaintext_from: texts(&settings.plaintext_from),
        trusted_proxies: texts(&settings.trusted_proxies),
        domain: settings.domain.clone(),
        names: settings.names.clone(),
        audit: settings.audit,
        vault: settings
            .vault
            .as_ref()
            .map(|it| abridged(&it.config.engine())),
        vault_key: settings.vault.as_ref().and_then(|it| it.config.key.clone()),
        certificate: shared.map(|certificate| CertificateInfo {
            names: certificate.names().to_vec(),
            expires_ms: certificate.expiry().as_secs() * 1000,
        }),
        next_authority_ms: next
            .filter(|from| *from > now())
            .map(|from| from.as_secs() * 1000),
        clients: admin.open_clients(&survey),
        silent: survey.silent,
    })
}

/// Stores a change of the settings, and responds once the running processes have applied it.
async fn change(
    cluster: &Cluster,
    edit: impl Fn(&mut SecuritySettings) -> Result<(), AdminError>,
) -> Reply<SecurityState> {
    require_level(cluster).await?;
    let decide = |documents: &Documents| {
        let mut settings = cluster
            .admin
            .security
            .reconcile(SecuritySettings::read(documents)?);
        edit(&mut settings)?;
        settings.step += 1;
        Ok((vec![settings.edit(documents)], ()))
    };
    cluster
        .update(|documents| ready(decide(&documents)))
        .await?;
    state(&cluster.admin).await.map(Json)
}

fn check_change(request: &SecurityChange) -> Result<(), String> {
    let lengths = [
        request.plaintext_from.as_ref().map(Vec::len),
        request.trusted_proxies.as_ref().map(Vec::len),
        request.names.as_ref().map(Vec::len),
    ];
    if lengths.into_iter().any(|len| len > Some(LIST_MAX)) {
        return Err(format!(
            "a list may have {LIST_MAX} entries; use networks or wildcards"
        ));
    }
    if let Some(name) = request
        .names
        .iter()
        .flatten()
        .find(|it| !is_certificate_name(it))
    {
        return Err(format!(
            "{name:?} is not a host name, `*.` and a host name, or an address"
        ));
    }
    let is_domain = |domain: &str| is_certificate_name(&format!("*.{}", host_of(domain)));
    match request
        .domain
        .as_deref()
        .filter(|it| !it.is_empty() && !is_domain(it))
    {
        Some(domain) => Err(format!(
            "the domain {domain:?} is not a name such as s3.example.com"
        )),
        None => Ok(()),
    }
}

async fn set(cluster: Cluster, Json(request): Json<SecurityChange>) -> Reply<SecurityState> {
    fn assign<T: Clone>(setting: &mut T, value: Option<&T>) {
        if let Some(value) = value {
            setting.clone_from(value);
        }
    }
    check_change(&request).map_err(AdminError::bad_request)?;
    let domain = request
        .domain
        .clone()
        .map(|it| Some(it).filter(|it| !it.is_empty()));
    change(&cluster, |settings| {
        assign(
            &mut settings.plaintext_from,
            request.plaintext_from.as_ref(),
        );
        assign(
            &mut settings.trusted_proxies,
            request.trusted_proxies.as_ref(),
        );
        assign(&mut settings.domain, domain.as_ref());
        assign(&mut settings.names, request.names.as_ref());
        settings.audit = request.audit.or(settings.audit);
        Ok(())
    })
    .await
}

/// Responds with the clients that were listed until then.
async fn close(cluster: Cluster, Json(request): Json<Forced>) -> Reply<SecurityState> {
    require_level(&cluster).await?;
    let before = state(&cluster.admin).await?;
    let mut outside = before.clients.iter().filter(|it| !it.is_in_named_network);
    let obstacle = match (outside.next(), before.silent.first()) {
        (Some(client), _) => Some(format!(
            "{client} and {} others would be refused; see `enfilade security show`. Move them to \
             https, name their networks with `enfilade security set --plaintext-from`",
            outside.count()
        )),
        (None, Some(address)) => Some(format!(
            "the process at {address} does not respond, so its clients are unknown. Start it"
        )),
        (None, None) => None,
    };
    if let Some(obstacle) = obstacle.filter(|_| before.open && !request.force) {
        let text = format!("cannot close the cluster: {obstacle}, or use --force");
        return Err(AdminError::conflict(text));
    }
    let closed = change(&cluster, |settings| {
        settings.is_open = false;
        Ok(())
    });
    let clients = before.clients;
    Ok(Json(SecurityState {
        clients,
        ..closed.await?.0
    }))
}

async fn rotate_authority(
    cluster: Cluster,
    Json(request): Json<RotateAuthority>,
) -> Reply<SecurityState> {
    let overlap = Duration::from_secs(request.overlap_seconds);
    if overlap > OVERLAP_MAX {
        return Err(AdminError::bad_request("the overlap may be at most a year"));
    }
    change(&cluster, |settings| {
        let replaced = settings.replace_authority(&cluster.admin.keyring, now(), overlap);
        replaced.map_err(AdminError::unavailable)
    })
    .await
}

/// The pair without any other text of its files, if clients would accept it.
fn check_certificate(pair: KeyPairPem) -> Result<KeyPairPem, String> {
    let certificate = Certificate::parse(&pair).map_err(|error| error.to_string())?;
    certificate.check(now())?;
    if let Some(issuer) = certificate.unknown_issuer() {
        return Err(format!(
            "the chain ends before its issuer {issuer:?}, which this host does not trust; append \
             the certificates of all issuers, including a private root"
        ));
    }
    let chain = certificate.chain_pem();
    Ok(KeyPairPem { chain, ..pair })
}

async fn set_certificate(
    cluster: Cluster,
    Json(SetCertificate { chain, secret_key }): Json<SetCertificate>,
) -> Reply<SecurityState> {
    let checked = spawn_blocking(|| {
        check_certificate(KeyPairPem {
            chain,
            key: secret_key,
        })
    })
    .await;
    let refused = |cause| AdminError::bad_request(format!("cannot use the certificate: {cause}"));
    let pair = checked.map_err(AdminError::internal)?.map_err(refused)?;
    let stored = StoredPair::seal(&cluster.admin.keyring, pair).map_err(AdminError::unavailable)?;
    change(&cluster, |settings| {
        settings.certificate = Some(stored.clone());
        Ok(())
    })
    .await
}

async fn remove_certificate(cluster: Cluster) -> Reply<SecurityState> {
    change(&cluster, |settings| {
        settings.certificate = None;
        Ok(())
    })
    .await
}

fn keys_left_behind(verb: &str) -> AdminError {
    AdminError::conflict(format!(
        "cannot {verb} the cluster's Vault: objects with its keys would be unreadable. If there \
         are none, or the keys have moved, use --force"
    ))
}

/// Refuses what an operator who only replaces the token does not expect.
fn check_successor(old: &KmsConfig, new: &KmsConfig) -> Result<(), AdminError> {
    if old.engine() != new.engine() {
        return Err(keys_left_behind("replace"));
    }
    match (&old.key, &new.key) {
        (Some(key), None) => Err(AdminError::conflict(format!(
            "cannot change the cluster's Vault: new SSE-S3 objects would no longer use its key \
             {key:?}. Repeat --vault-key, or use --force"
        ))),
        _ => Ok(()),
    }
}

async fn set_vault(cluster: Cluster, Json(request): Json<SetVault>) -> Reply<SecurityState> {
    require_level(&cluster).await?;
    let config = KmsConfig {
        address: request.address,
        token_file: None,
        mount: request.mount,
        ca_cert: None,
        key: request.key,
        proxy: request.proxy,
    };
    let keyring = &cluster.admin.keyring;
    let token = Sealed::new(keyring, &request.token).map_err(AdminError::unavailable)?;
    let connection = config.connect(&request.ca_pem, request.token);
    let trial = Kms::vault(
        keyring.clone(),
        connection.map_err(AdminError::bad_request)?,
    );
    let refused = |cause| AdminError::bad_request(format!("cannot use this Vault: {cause}"));
    trial.check_vault().await.map_err(refused)?;
    let ca_pem = request.ca_pem;
    let new = StoredVault {
        config,
        ca_pem,
        token,
    };
    change(&cluster, |settings| {
        match settings.vault.replace(new.clone()) {
            Some(old) if !request.force => check_successor(&old.config, &new.config),
            _ => Ok(()),
        }
    })
    .await
}

async fn remove_vault(cluster: Cluster, Json(request): Json<Forced>) -> Reply<SecurityState> {
    change(&cluster, |settings| match settings.vault.take() {
        Some(_) if !request.force => Err(keys_left_behind("remove")),
        _ => Ok(()),
    })
    .await
}

/// Saves the password here before the policy names it, so that the others can always fetch it.
async fn set_root_password(
    cluster: Cluster,
    Json(request): Json<SetRootPassword>,
) -> Reply<RootPasswordChange> {
    require_level(&cluster).await?;
    let admin = &cluster.admin;
    let user = admin.transport.root_credentials().user;
    let credentials = RootCredentials::new(user.clone(), request.password);
    let credentials = credentials.map_err(AdminError::bad_request)?;
    let named = PasswordChange {
        id: random_id(),
        origin: Some(admin.directory.own_address().ok_or(Starting)?),
    };
    let _alone = admin.password_change.lock().await;
    let (transport, id) = (admin.transport.clone(), named.id.clone());
    let offered = spawn_blocking(move || transport.offer(NamedPassword { id, credentials })).await;
    offered
        .map_err(AdminError::internal)?
        .map_err(AdminError::internal)?;
    let begun = super::status::change(&cluster, |policy, _, _| {
        policy.set_password(named.clone(), request.force)
    });
    let Json(progress) = begun.await?;
    // The caller follows the progress with the new password.
    let followed = timeout(FACTS_TIMEOUT, admin.follow()).await?;
    followed.map_err(AdminError::unavailable)?;
    Ok(Json(RootPasswordChange { user, progress }))
}

async fn local_report(
    State(admin): State<Arc<Admin>>,
    parts: Parts,
    Json(query): Json<ProcessQuery>,
) -> Reply<ProcessReport> {
    crate::api::audit::omit(&parts);
    if query.follows {
        admin.follow().await.map_err(AdminError::unavailable)?;
    }
    Ok(Json(admin.own_security()))
}

async fn hand_over_password(
    peer: Option<Extension<FromPeer>>,
    State(admin): State<Arc<Admin>>,
    Json(Name { name }): Json<Name>,
) -> Reply<NamedPassword> {
    if peer.is_none() {
        let message = "root passwords are exchanged only between processes, over mutual TLS";
        return Err(AdminError::new(StatusCode::FORBIDDEN, message));
    }
    let found = admin.transport.password(&name).map(Json);
    found.ok_or_else(|| AdminError::not_found("this process does not hold that root password"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_token_neither_moves_the_vault_nor_drops_its_key() {
        let config = |address: &str, mount: Option<&str>, key: Option<&str>| KmsConfig {
            address: address.to_owned(),
            token_file: None,
            mount: mount.map(str::to_owned),
            ca_cert: None,
            key: key.map(str::to_owned),
            proxy: None,
        };
        let old = config("https://vault", None, Some("a"));
        for (new, is_accepted) in [
            (config("https://vault/", Some("transit/"), Some("a")), true),
            (config("https://vault", None, Some("b")), true),
            (config("https://vault", None, None), false),
            (config("https://vault", Some("other"), Some("a")), false),
            (config("https://other", None, Some("a")), false),
        ] {
            assert_eq!(check_successor(&old, &new).is_ok(), is_accepted, "{new:?}");
        }
    }
}
