//! Sign-in through an OpenID Connect provider. It ends in a session of a role, which STS issues.

use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use enfilade_crypto::tls::http::proxy::Proxy;
use enfilade_gateway::identity::oidc_proxy;
use enfilade_iam::{Directory, OidcProvider, Role};
use enfilade_meta::env::Env;
use http::header::{CONTENT_TYPE, HOST};
use http::request::Parts;
use serde::{Deserialize, Serialize};

use super::session::{self, Login, client, host, read_login};
use crate::api::auth::unauthorized;
use crate::api::buckets::search::gateway;
use crate::api::error::{AdminError, Reply};
use crate::api::extract::{Cluster, Json};
use crate::api::routes::Routes;
use crate::console::oidc::{self, Flow, Settings};

const RESPONSE_MAX: usize = 64 << 10;

pub(super) fn routes() -> Routes {
    Routes::new()
        .route("/console/api/providers", get(providers))
        .route("/console/api/oidc/begin", post(begin))
        .route("/console/api/oidc/finish", post(finish))
}

#[derive(Deserialize)]
struct Step {
    provider: String,
    #[serde(default)]
    code: String,
    #[serde(default)]
    verifier: String,
}

/// The browser opens `url`, and keeps the rest until it returns.
#[derive(Serialize)]
struct Begun {
    url: String,
    state: String,
    verifier: String,
}

async fn providers(cluster: Cluster) -> Reply<Vec<String>> {
    let documents = cluster.documents().await?;
    let names = documents.of_kind(oidc::KIND);
    Ok(Json(names.map(|(name, _)| name.to_owned()).collect()))
}

/// A request of a sign-in, with the identities and the settings of its provider.
struct SignIn {
    parts: Parts,
    step: Step,
    directory: Arc<Directory>,
    provider: OidcProvider,
    settings: Settings,
    proxy: Option<Proxy>,
}

impl SignIn {
    async fn of(cluster: &Cluster, request: Request) -> Result<Result<Self, Response>, AdminError> {
        let (parts, step): (_, Step) = read_login(request).await?;
        session::require_private_login(&cluster.admin, &parts)?;
        if let Err(wait) = cluster.admin.sessions.admit_exchange(client(&parts).peer) {
            return Ok(Err(session::too_many_failures(wait)));
        }
        let documents = cluster.documents().await?;
        let directory = cluster.admin.identities.directory(&documents);
        let provider = directory.oidc_provider(&step.provider).cloned();
        let (provider, settings) = (provider.zip(documents.read::<Settings>(&step.provider)?))
            .ok_or_else(|| AdminError::not_found("the console does not offer that provider"))?;
        let proxy = oidc_proxy(&documents, &step.provider)?;
        Ok(Ok(Self {
            parts,
            step,
            directory,
            provider,
            settings,
            proxy,
        }))
    }

    /// The provider refuses a redirect URI that is not registered there.
    fn flow<'a>(&'a self, verifier: &'a str) -> Flow<'a> {
        let scheme = if client(&self.parts).secure {
            "https"
        } else {
            "http"
        };
        let host = host(&self.parts).map(|host| host.to_string());
        Flow {
            provider: &self.provider,
            settings: &self.settings,
            proxy: self.proxy.as_ref(),
            redirect_uri: format!("{scheme}://{}/console/", host.unwrap_or_default()),
            verifier,
        }
    }

    fn failure(&self, cause: impl std::fmt::Display) -> String {
        format!("cannot sign in with {}: {cause:#}", self.provider.name)
    }

    /// Asks STS for a session of `role`. The inner error is the message of a refusal.
    async fn assume(
        &self,
        cluster: &Cluster,
        role: &Role,
        token: &str,
    ) -> Result<Result<Login, String>, AdminError> {
        let body = oidc::form(&[
            ("Action", "AssumeRoleWithWebIdentity"),
            ("RoleArn", &role.arn()),
            ("RoleSessionName", &oidc::session_name(token)),
            ("DurationSeconds", &role.max_session_s.to_string()),
            ("WebIdentityToken", token),
        ]);
        let request = http::Request::post("/")
            .header(HOST, "localhost")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let request = request.body(Body::from(body));
        let (gateway, request) = (
            gateway(cluster).await?,
            request.map_err(AdminError::internal)?,
        );
        let sent = (cluster.admin.s3_proxy).send(&gateway, "", client(&self.parts), request);
        let body = sent.await.map_err(AdminError::unavailable)?.into_body();
        let body = to_bytes(body, RESPONSE_MAX).await;
        let body = String::from_utf8_lossy(&body.map_err(AdminError::unavailable)?).into_owned();
        let element = |name: &str| {
            let (_, rest) = body.split_once(&format!("<{name}>"))?;
            Some(rest.split_once('<')?.0.to_owned())
        };
        let keys = element("AccessKeyId").zip(element("SecretAccessKey"));
        let login = keys.map(|(access_key, secret_key)| Login {
            access_key,
            secret_key,
            session_token: element("SessionToken"),
        });
        let message = || {
            element("Message")
                .unwrap_or_default()
                .replace("&apos;", "'")
        };
        Ok(login.ok_or_else(message))
    }
}

async fn begin(cluster: Cluster, request: Request) -> Result<Response, AdminError> {
    let sign_in = match SignIn::of(&cluster, request).await? {
        Ok(sign_in) => sign_in,
        Err(refusal) => return Ok(refusal),
    };
    let random = || format!("{:032x}", Env::real().random.next_u128());
    let (state, verifier) = (random(), random() + &random());
    let url = sign_in.flow(&verifier).authorization_url(&state).await;
    let url = url.map_err(|error| AdminError::unavailable(sign_in.failure(error)))?;
    Ok(Json(Begun {
        url,
        state,
        verifier,
    })
    .into_response())
}

async fn finish(cluster: Cluster, request: Request) -> Result<Response, AdminError> {
    let sign_in = match SignIn::of(&cluster, request).await? {
        Ok(sign_in) => sign_in,
        Err(refusal) => return Ok(refusal),
    };
    let (admin, step) = (&cluster.admin, &sign_in.step);
    let token = sign_in
        .flow(&step.verifier)
        .id_token(&admin.keyring, &step.code)
        .await;
    let token = token.map_err(|error| unauthorized(sign_in.failure(error)))?;
    let mut cause = "its roles no longer exist; run `enfilade oidc add --replace`".to_owned();
    for name in &sign_in.settings.roles {
        let Some(role) = sign_in.directory.role(name) else {
            continue;
        };
        match sign_in.assume(&cluster, role, &token).await? {
            Ok(login) => return session::open(admin, &sign_in.parts, login).await,
            Err(refusal) => cause = refusal,
        }
    }
    Err(unauthorized(sign_in.failure(cause)))
}
