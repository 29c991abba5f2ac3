//! OpenID Connect providers.

use std::net::IpAddr;

use enfilade_crypto::tls::http::proxy::Proxy;
use enfilade_gateway::identity::{OIDC_PROXY, oidc_proxy};
use enfilade_iam::OidcProvider;
use enfilade_iam::directory::{OIDC_PROVIDER, ROLE};
use enfilade_meta::api::document::{DocumentEdit, DocumentKey};
use http::Uri;
use serde_json::Value;

use super::{Transaction, check, edit, find, unique_id};
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json, Param};
use crate::api::routes::Admin;
use crate::api::table::Access::{Read, Write};
use crate::api::table::{Route, get, post};
use crate::console::oidc::{self, Settings};
use crate::model::identity as model;

pub(super) fn routes() -> Vec<Route> {
    vec![
        get("/oidc-providers", Read, list)
            .about("Lists the OpenID Connect providers (`oidc list`)."),
        post("/oidc-providers", Write, add).about("Adds or replaces a provider (`oidc add`)."),
        post("/oidc-providers/{name}/remove", Write, remove)
            .about("Removes a provider (`oidc remove`)."),
    ]
}

fn describe(
    provider: &OidcProvider,
    console: Option<Settings>,
    proxy: Option<Proxy>,
) -> model::OidcProvider {
    model::OidcProvider {
        name: provider.name.clone(),
        arn: provider.arn(),
        issuer: provider.issuer.clone(),
        audiences: provider.audiences.clone(),
        jwks: provider.jwks.clone(),
        jwks_url: provider.jwks_url.clone(),
        console_auth: console.as_ref().and_then(|it| it.auth),
        console_roles: console.map(|it| it.roles).unwrap_or_default(),
        proxy: proxy.as_ref().map(Proxy::to_string),
    }
}

async fn list(cluster: Cluster) -> Reply<Vec<model::OidcProvider>> {
    let documents = cluster.documents().await?;
    let directory = cluster.admin.identities.directory(&documents);
    let all = directory.oidc_providers().values();
    let all = all.map(|it| {
        let console = documents.read::<Settings>(&it.name)?;
        Ok(describe(it, console, oidc_proxy(&documents, &it.name)?))
    });
    all.collect::<Result<_, _>>().map(Json)
}

/// Keys that were fetched without TLS could be anyone's.
fn check_url(field: &str, url: &str) -> Result<(), AdminError> {
    let is_loopback = |host: &str| {
        let address = host.trim_matches(['[', ']']).parse();
        host == "localhost" || address.is_ok_and(|address: IpAddr| address.is_loopback())
    };
    let valid = url
        .parse::<Uri>()
        .is_ok_and(|uri| match (uri.scheme_str(), uri.host()) {
            _ if uri
                .authority()
                .is_some_and(|authority| authority.as_str().contains('@')) =>
            {
                false
            }
            (Some("https"), Some(host)) => !host.is_empty(),
            (Some("http"), Some(host)) => is_loopback(host),
            _ => false,
        });
    check(valid, || {
        format!("{field} must be an https URL, or an http URL on loopback")
    })
}

fn check_key_set(text: &str) -> Result<(), AdminError> {
    let set: Value = serde_json::from_str(text)
        .map_err(|error| AdminError::bad_request(format!("jwks is not valid JSON: {error}")))?;
    let keys = set["keys"].as_array().map_or(&[][..], Vec::as_slice);
    check(
        !keys.is_empty(),
        || "jwks.keys must be a list of public keys",
    )?;
    for (index, key) in keys.iter().enumerate() {
        let fields: &[&str] = match key["kty"].as_str() {
            Some("RSA") => &["n", "e"],
            Some("EC") => &["crv", "x", "y"],
            Some("OKP") => &["crv", "x"],
            _ => &[],
        };
        check(!fields.is_empty(), || {
            format!("jwks.keys[{index}].kty must be RSA, EC or OKP")
        })?;
        check(key["d"].is_null(), || {
            format!("jwks.keys[{index}] is private; give the public key")
        })?;
        for field in fields {
            check(key[field].is_string(), || {
                format!("jwks.keys[{index}].{field} is required")
            })?;
        }
    }
    Ok(())
}

async fn add(
    cluster: Cluster,
    Json(new): Json<model::AddOidcProvider>,
) -> Reply<model::OidcProvider> {
    check_url("issuer", &new.issuer)?;
    check(
        !new.issuer.contains(['?', '#']),
        || "issuer must have no query or fragment",
    )?;
    let is_text = |text: &String| !text.is_empty() && !text.contains(char::is_control);
    check(
        !new.audiences.is_empty() && new.audiences.iter().all(is_text),
        || "audiences must list at least one client id, in printable characters",
    )?;
    check(
        new.jwks.is_none() || new.jwks_url.is_none(),
        || "jwks and jwks_url exclude each other",
    )?;
    let jwks = new
        .jwks
        .as_ref()
        .map(|text| text.trim_start_matches('\u{feff}'));
    jwks.map(check_key_set).transpose()?;
    new.jwks_url
        .as_ref()
        .map(|url| check_url("jwks_url", url))
        .transpose()?;
    edit(&cluster, |transaction| {
        let directory = transaction.directory;
        let old = directory.oidc_provider(&new.name).filter(|_| new.replace);
        if old.is_none() {
            transaction.check_new(OIDC_PROVIDER, &new.name)?;
        }
        let same = old.filter(|old| old.issuer == new.issuer);
        let provider = OidcProvider {
            name: new.name.clone(),
            id: same.map_or_else(|| unique_id("OIDC"), |old| old.id.clone()),
            issuer: new.issuer.clone(),
            audiences: new.audiences.clone(),
            jwks: jwks.map(str::to_owned),
            jwks_url: new.jwks_url.clone(),
        };
        let mut others = directory
            .oidc_providers()
            .values()
            .filter(|o| o.name != provider.name);
        if let Some(other) = others.find(|other| other.arn() == provider.arn()) {
            let message = format!("provider {} already has this issuer", other.name);
            return Err(AdminError::conflict(message));
        }
        transaction.put(OIDC_PROVIDER, &provider.name, &provider)?;
        let console = set_console(transaction, &cluster.admin, &provider, &new)?;
        let proxy = set_proxy(transaction, &new)?;
        Ok(describe(&provider, console, proxy))
    })
    .await
}

/// Stores or removes the provider's proxy.
fn set_proxy(
    transaction: &mut Transaction,
    new: &model::AddOidcProvider,
) -> Result<Option<Proxy>, AdminError> {
    let Some(url) = &new.proxy else {
        let _ = transaction.delete(OIDC_PROXY, &new.name);
        return Ok(None);
    };
    let proxy = url.parse::<Proxy>();
    let proxy =
        proxy.map_err(|error| AdminError::bad_request(format!("invalid proxy: {error}")))?;
    let key = DocumentKey::cluster(OIDC_PROXY, &new.name);
    transaction.edits.push(DocumentEdit::put(key, url.clone()));
    Ok(Some(proxy))
}

/// Stores or removes the settings of a sign-in to the console.
fn set_console(
    transaction: &mut Transaction,
    admin: &Admin,
    provider: &OidcProvider,
    new: &model::AddOidcProvider,
) -> Result<Option<Settings>, AdminError> {
    if new.console_auth.is_some() {
        check(
            new.console_secret.is_some(),
            || "console_auth needs console_secret",
        )?;
    }
    if new.console_roles.is_empty() {
        let is_plain = new.console_secret.is_none() && new.console_scopes.is_empty();
        check(
            is_plain,
            || "the console's secret and scopes need a console role",
        )?;
        let _ = transaction.delete(oidc::KIND, &provider.name);
        return Ok(None);
    }
    for role in &new.console_roles {
        find(transaction.directory.roles(), ROLE, role)?;
    }
    let seal = |it: &String| {
        admin
            .keyring
            .seal(&oidc::secret_context(provider), it.as_bytes())
    };
    let sealed = new.console_secret.as_ref().map(seal).transpose();
    let settings = Settings {
        roles: new.console_roles.clone(),
        scopes: new.console_scopes.clone(),
        sealed_secret: sealed.map_err(AdminError::unavailable)?.map(hex::encode),
        auth: new.console_auth,
    };
    transaction.put(oidc::KIND, &provider.name, &settings)?;
    Ok(Some(settings))
}

async fn remove(Param(name): Param<String>, cluster: Cluster) -> Reply<model::Name> {
    edit(&cluster, |transaction| {
        let _ = transaction.delete(oidc::KIND, &name);
        let _ = transaction.delete(OIDC_PROXY, &name);
        transaction.delete(OIDC_PROVIDER, &name)
    })
    .await
}
