//! Trust decisions for roles, and the identity of a session.

use std::collections::BTreeMap;
use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::{Directory, OidcProvider, Role};
use crate::caller::{CallerKind, Profile};
use crate::policy::{Policy, PolicyKind, Reach};
use crate::session::{AssumedRole, Session, SessionError, SessionSource, WebIdentity};
use crate::{Caller, Context, Decision, Request};

impl Directory {
    /// The source of a session that is requested with a user's key, unless that key is refused.
    pub fn session_source(&self, access_key: &str) -> Option<SessionSource> {
        let (user, key) = self.access_key(access_key)?;
        let digest = Sha256::new()
            .chain_update(&user.id)
            .chain_update(&key.sealed_secret);
        let fingerprint = hex::encode(&digest.finalize()[..12]);
        Some(SessionSource::User {
            access_key: access_key.to_owned(),
            fingerprint,
        })
    }

    /// Decides `sts:AssumeRole`. The trust policy must allow it. So must the caller's policies,
    /// unless the trust policy names the caller itself and both are in one account.
    pub fn may_assume(&self, role: &Role, caller: &Caller, context: &dyn Context) -> Decision {
        let Some(trust) = self.trust.get(&role.name) else {
            return Decision::Default;
        };
        let request = Request {
            action: "sts:AssumeRole",
            resource: &role.arn(),
            context,
        };
        let (trusted, reach) = trust.evaluate_reach(Some(caller), &request);
        let named = reach == Reach::Caller && caller.account() == role.account;
        match caller.evaluate(&request) {
            denial @ Decision::Deny(_) => denial,
            Decision::Allow(_) => trusted,
            Decision::Default if named && caller.session_allows(&request) => trusted,
            Decision::Default => Decision::Default,
        }
    }

    /// Decides `sts:AssumeRoleWithWebIdentity` for a token that has been verified.
    pub fn may_assume_with_web_identity(
        &self,
        role: &Role,
        identity: &WebIdentity,
        context: &dyn Context,
    ) -> Decision {
        let (Some(trust), Some(provider)) = (self.trust.get(&role.name), self.issuer_of(identity))
        else {
            return Decision::Default;
        };
        let mut profile = Profile::new(CallerKind::Federated, "", "", "", provider.arn());
        profile.session_keys = claim_keys(provider, identity);
        let action = "sts:AssumeRoleWithWebIdentity";
        let request = Request {
            action,
            resource: &role.arn(),
            context,
        };
        trust.evaluate(Some(&Caller::new(profile)), &request)
    }

    /// The identity of `session` at `now_s`, with today's policies.
    pub fn session_caller(&self, session: &Session, now_s: i64) -> Result<Caller, SessionError> {
        if now_s >= session.expires_s {
            return Err(SessionError::Expired);
        }
        let mut keys = BTreeMap::new();
        let source = match &session.source {
            SessionSource::Root { .. } => Some(Caller::root()),
            source @ SessionSource::User { access_key, .. } => {
                if self.session_source(access_key).as_ref() != Some(source) {
                    return Err(SessionError::Revoked("user or access key"));
                }
                self.key_caller(access_key)
            }
            SessionSource::WebIdentity(identity) => {
                let provider = self.issuer_of(identity);
                keys = claim_keys(provider.ok_or(SessionError::Revoked("provider"))?, identity);
                None
            }
        };
        let expires_s = source.as_ref().and_then(Caller::key_expires_s);
        if expires_s.is_some_and(|expires_s| now_s >= expires_s) {
            return Err(SessionError::Expired);
        }
        let key_limits = source
            .as_ref()
            .and_then(|it| it.profile().key_limits.clone());
        let mut profile = match &session.role {
            Some(assumed) => self.role_profile(assumed),
            None => source.map(|caller| caller.profile().clone()),
        }
        .ok_or(SessionError::Revoked("role"))?;
        // They bind a role too, or a key could widen itself by assuming one.
        profile.key_limits = key_limits;
        if let Some(text) = &session.policy {
            let policy = Policy::parse(text, PolicyKind::Identity)
                .map_err(|_| SessionError::Revoked("policy"))?;
            profile.session_policy = Some(Arc::new(policy.described_as("the session policy")));
        }
        let issued = time::OffsetDateTime::from_unix_timestamp(session.issued_s).ok();
        let issued = issued.and_then(|t| {
            t.format(&time::format_description::well_known::Rfc3339)
                .ok()
        });
        keys.insert(
            "aws:tokenissuetime".to_owned(),
            issued.into_iter().collect(),
        );
        profile.session_keys = keys;
        Ok(Caller::new(profile))
    }

    fn issuer_of(&self, identity: &WebIdentity) -> Option<&OidcProvider> {
        self.oidc_provider(&identity.provider)
            .filter(|found| found.id == identity.provider_id)
    }

    fn role_profile(&self, assumed: &AssumedRole) -> Option<Profile> {
        let role = self
            .role(&assumed.name)
            .filter(|role| role.id == assumed.id)?;
        let Role {
            name, account, id, ..
        } = role;
        let session = &assumed.session_name;
        let arn = format!("arn:aws:sts::{account}:assumed-role/{name}/{session}");
        Some(Profile {
            principal_arn: role.arn(),
            policies: self.attached(&role.policies),
            ..Profile::new(
                CallerKind::Role,
                account,
                name,
                &format!("{id}:{session}"),
                arn,
            )
        })
    }
}

fn claim_keys(provider: &OidcProvider, identity: &WebIdentity) -> BTreeMap<String, Vec<String>> {
    let mut keys = BTreeMap::from([("aws:federatedprovider".to_owned(), vec![provider.arn()])]);
    for (claim, values) in &identity.claims {
        for prefix in ["jwt", provider.location()] {
            keys.insert(
                format!("{prefix}:{claim}").to_ascii_lowercase(),
                values.clone(),
            );
        }
    }
    keys
}
