//! The actions of STS. Each returns the elements of its result.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use enfilade_crypto::key::random;
use enfilade_iam::session::{CLAIMS, ROLES_CLAIM};
use enfilade_iam::{AssumedRole, Caller, Directory, Role, Session, SessionSource, WebIdentity};
use enfilade_meta::connections::Call;
use http::StatusCode;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::front::access::{KEY_LEN_MAX, bounded};
use crate::front::auth::{authenticate_sts, with_either_secret};
use crate::front::request::Head;
use crate::front::s3::{Backend, errors};
use crate::front::service::Client;
use crate::front::sts::issuers::{Issuer, KeyCache, key_set};
use crate::front::sts::parameters::Parameters;
use crate::front::sts::response::{StsError, element, group};
use crate::front::sts::token::{UnverifiedToken, strings};
use crate::store::identity::oidc_proxy;

const HOUR: i64 = 3600;

/// The shortest session in seconds, as in AWS.
const DURATION_MIN: i64 = 900;

/// The parameters of both actions that assume a role.
const OF_ROLES: [&str; 4] = ["DurationSeconds", "Policy", "RoleArn", "RoleSessionName"];

type Outcome = Result<Vec<String>, StsError>;

/// A request that has been read but not authenticated.
pub(super) struct StsRequest<'a> {
    pub(super) backend: &'a Backend,
    pub(super) head: &'a Head,
    pub(super) body: &'a [u8],
    pub(super) parameters: &'a Parameters,
    pub(super) client: Client,
    pub(super) call: Option<Call>,
}

/// The signer of a request.
struct Signer {
    caller: Caller,
    /// The long-term credentials that it goes back to.
    source: SessionSource,
    /// Its session, if it used temporary credentials.
    session: Option<Session>,
}

impl StsRequest<'_> {
    pub(super) fn unknown_action(&self) -> Outcome {
        self.signer()?;
        let text = "Action must be AssumeRole, AssumeRoleWithWebIdentity, GetCallerIdentity or \
                    GetSessionToken";
        Err(StsError::new("InvalidAction", text))
    }

    pub(super) fn caller_identity(&self) -> Outcome {
        let caller = self.signer()?.caller;
        Ok(vec![
            element("Arn", caller.arn()),
            element("UserId", caller.id()),
            element("Account", caller.account()),
        ])
    }

    pub(super) fn session_token(&self) -> Outcome {
        let signer = self.signer()?;
        self.parameters.allow_only(&["DurationSeconds"])?;
        if signer.session.is_some() {
            let text = "Cannot call GetSessionToken with session credentials";
            return Err(StsError::denied(text));
        }
        let mut duration = self
            .parameters
            .duration(12 * HOUR, DURATION_MIN..=36 * HOUR)?;
        if signer.caller.owns_account() {
            duration = duration.min(HOUR);
        }
        self.issue(signer.source, None, duration)
    }

    pub(super) fn assume_role(&self) -> Outcome {
        let signer = self.signer()?;
        let known = [&OF_ROLES[..], &["ExternalId"]].concat();
        self.parameters.allow_only(&known)?;
        // A token names one role, so removing an intermediate one could not end the session.
        if signer.session.is_some_and(|one| one.role.is_some()) {
            let text = "A role session cannot assume a role. Use the credentials of a user";
            return Err(StsError::denied(text));
        }
        let (directory, context) = (self.directory()?, self.context()?);
        let (arn, caller) = (self.parameters.required("RoleArn")?, &signer.caller);
        let role = directory.role_by_arn(arn);
        let role = role.filter(|role| directory.may_assume(role, caller, &context).is_allowed());
        let role = role.ok_or_else(|| refused(caller.arn(), "sts:AssumeRole", arn))?;
        self.issue_for(role, signer.source)
    }

    pub(super) async fn assume_web_role(&self, issuers: &Arc<KeyCache>) -> Outcome {
        let known = [&OF_ROLES[..], &["WebIdentityToken"]].concat();
        self.parameters.allow_only(&known)?;
        let (arn, context) = (self.parameters.required("RoleArn")?, self.context()?);
        // Token files usually end with a newline.
        let token = UnverifiedToken::parse(self.parameters.required("WebIdentityToken")?.trim())?;
        let directory = self.directory()?;
        let provider = directory.oidc_provider_by_issuer(&token.issuer);
        let provider = provider.ok_or_else(|| {
            StsError::invalid_token("its issuer is not registered with `enfilade oidc add`")
        })?;
        let keys = match &provider.jwks {
            Some(json) => serde_json::from_str(json).ok().as_ref().and_then(key_set),
            None => {
                let proxy = oidc_proxy(&self.backend.view.documents(), &provider.name);
                let proxy = proxy.map_err(|error| {
                    tracing::error!(%error, "cannot reach an identity provider");
                    StsError::new(
                        "IDPCommunicationError",
                        "Cannot read the provider's settings",
                    )
                })?;
                let issuer = Issuer {
                    url: provider.issuer.clone(),
                    jwks_url: provider.jwks_url.clone(),
                    proxy,
                };
                let key_id = token.key_id.as_deref();
                issuers.keys(&self.backend.env, issuer, key_id).await
            }
        };
        let keys = keys.ok_or_else(|| {
            let text = "Cannot get the signing keys of the token's issuer. The gateway's log has \
                        the cause";
            StsError::new("IDPCommunicationError", text)
        })?;
        let verified = token.verify(&keys, &provider.audiences, self.now())?;
        self.head.trail.note(|record| {
            let holder = format!("{}:{}", provider.name, verified.subject);
            record.web_identity = Some(bounded(&holder, KEY_LEN_MAX));
        });
        let claim = |name: &str| Some((name.to_owned(), strings(verified.claims.get(name)?)));
        let mut claims: BTreeMap<_, _> = CLAIMS.into_iter().filter_map(claim).collect();
        claims.extend(claim(ROLES_CLAIM));
        claims.insert("aud".to_owned(), vec![verified.audience.clone()]);
        let identity = WebIdentity {
            provider: provider.name.clone(),
            provider_id: provider.id.clone(),
            claims,
        };
        // The fetch may have taken seconds.
        let current = self.directory()?;
        let trusts = |role: &&Role| {
            let decision = current.may_assume_with_web_identity(role, &identity, &context);
            decision.is_allowed()
        };
        let role = current.role_by_arn(arn).filter(trusts);
        let action = "sts:AssumeRoleWithWebIdentity";
        let role = role.ok_or_else(|| refused(&verified.subject, action, arn))?;
        let mut result = self.issue_for(role, SessionSource::WebIdentity(identity))?;
        result.extend([
            element("SubjectFromWebIdentityToken", &verified.subject),
            element("Audience", &verified.audience),
            element("Provider", &provider.issuer),
        ]);
        Ok(result)
    }

    fn signer(&self) -> Result<Signer, StsError> {
        let (identities, now) = (&self.backend.identities, self.now());
        let (documents, used) = (self.backend.view.documents(), Cell::new(None));
        let resolve = |key: &str, token: Option<&str>| {
            used.set(Some((key.to_owned(), token.map(str::to_owned))));
            Ok(identities.resolve(&documents, key, token, now)?)
        };
        let caller = with_either_secret(&resolve, |resolve| {
            authenticate_sts(self.head, self.body, now, resolve)
        })?;
        let Some((caller, (key, token))) = caller.zip(used.take()) else {
            let unsigned = StsError::new("MissingAuthenticationToken", "A signature is required");
            return Err(unsigned.with_status(StatusCode::FORBIDDEN));
        };
        if let Some(call) = &self.call {
            call.authenticated();
        }
        let session = token.map(|token| identities.open(&documents, &token));
        let session = session.transpose().map_err(s3s::S3Error::from)?;
        let source = match &session {
            Some(session) => Some(session.source.clone()),
            None => identities.source(&identities.directory(&documents), &key),
        };
        Ok(Signer {
            caller,
            source: source.ok_or_else(|| StsError::denied("The access key was revoked"))?,
            session,
        })
    }

    fn issue_for(&self, role: &Role, source: SessionSource) -> Outcome {
        let name = self.parameters.session_name()?;
        let range = DURATION_MIN..=role.max_session_s.into();
        let assumed = AssumedRole {
            name: role.name.clone(),
            id: role.id.clone(),
            session_name: name.to_owned(),
        };
        let mut result = self.issue(
            source,
            Some(assumed),
            self.parameters.duration(HOUR, range)?,
        )?;
        let arn = format!(
            "arn:aws:sts::{}:assumed-role/{}/{name}",
            role.account, role.name
        );
        let id = format!("{}:{name}", role.id);
        let user = [element("Arn", &arn), element("AssumedRoleId", &id)];
        result.push(group("AssumedRoleUser", &user));
        Ok(result)
    }

    fn issue(&self, source: SessionSource, role: Option<AssumedRole>, duration: i64) -> Outcome {
        let now = self.now();
        let key_expires_s = match &source {
            SessionSource::User { access_key, .. } => {
                let directory = self.directory()?;
                directory.key_limits(access_key).and_then(|it| it.expires_s)
            }
            _ => None,
        };
        let session = Session {
            access_key: format!("ASIA{}", hex::encode_upper(random::<8>())),
            secret_key: STANDARD.encode(random::<30>()),
            issued_s: now,
            expires_s: (now + duration).min(key_expires_s.unwrap_or(i64::MAX)),
            source,
            role,
            policy: self.parameters.policy()?,
        };
        let token = self.backend.identities.seal(&session);
        let token = token.map_err(|error| {
            errors::unavailable(format!("Cannot issue temporary credentials: {error}"))
        })?;
        let text = "The session does not fit in a token. Shorten Policy, or have the issuer put \
                    fewer groups in the web identity token";
        let token = token.ok_or_else(|| StsError::new("PackedPolicyTooLarge", text))?;
        tracing::debug!(?session, role = ?session.role, "issued temporary credentials");
        let trail = &self.head.trail;
        trail.note(|record| record.issued_key = Some(session.access_key.clone()));
        let credentials = [
            element("AccessKeyId", &session.access_key),
            element("SecretAccessKey", &session.secret_key),
            element("SessionToken", &token),
            element("Expiration", &timestamp(session.expires_s)),
        ];
        Ok(vec![group("Credentials", &credentials)])
    }

    /// The condition keys of the request.
    fn context(&self) -> Result<BTreeMap<String, Vec<String>>, StsError> {
        let (now, client) = (self.now(), &self.client);
        let owned = |text: Option<&str>| text.map(str::to_owned);
        let keys = [
            ("aws:currenttime", Some(timestamp(now))),
            ("aws:epochtime", Some(now.to_string())),
            ("aws:referer", owned(self.head.header("referer"))),
            ("aws:securetransport", Some(client.secure.to_string())),
            (
                "aws:sourceip",
                client.peer.map(|ip| ip.to_canonical().to_string()),
            ),
            ("aws:useragent", owned(self.head.header("user-agent"))),
            ("sts:externalid", owned(self.parameters.get("ExternalId"))),
            (
                "sts:rolesessionname",
                Some(self.parameters.session_name()?.to_owned()),
            ),
        ];
        let present = |(key, value): (&str, Option<String>)| Some((key.to_owned(), vec![value?]));
        Ok(keys.into_iter().filter_map(present).collect())
    }

    fn directory(&self) -> Result<Arc<Directory>, StsError> {
        let documents = self.backend.view.documents();
        Ok(self.backend.identities.directory(&documents))
    }

    fn now(&self) -> i64 {
        i64::try_from(self.backend.env.clock.wall_ms() / 1000).unwrap_or_default()
    }
}

/// The same error for a missing role and a forbidden one.
fn refused(who: &str, action: &str, arn: &str) -> StsError {
    StsError::denied(format!(
        "{who} is not authorized to perform {action} on {arn}. Check the role's trust policy"
    ))
}

fn timestamp(seconds: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).ok();
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_default()
}
