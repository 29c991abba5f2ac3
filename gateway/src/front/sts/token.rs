//! Verifies OpenID Connect ID tokens.

use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::{Map, Value};

use crate::front::sts::response::StsError;

/// How far the clock of an issuer may be ahead, in seconds.
const SKEW_MAX: i64 = 60;

/// A token whose signature has not been verified.
pub(super) struct UnverifiedToken<'a> {
    text: &'a str,
    algorithm: Algorithm,
    pub(super) key_id: Option<String>,
    /// Only selects among the registered issuers.
    pub(super) issuer: String,
}

/// The claims of a registered issuer about a person or a workload.
pub(super) struct VerifiedToken {
    pub(super) subject: String,
    /// The registered client ID for which the token was issued.
    pub(super) audience: String,
    pub(super) claims: Map<String, Value>,
}

impl<'a> UnverifiedToken<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, StsError> {
        let malformed = |_| StsError::invalid_token("it is not a signed JSON Web Token");
        let header = jsonwebtoken::decode_header(text).map_err(malformed)?;
        let claims: Value =
            jsonwebtoken::dangerous::insecure_decode_claims(text).map_err(malformed)?;
        let issuer = claims["iss"].as_str();
        let issuer = issuer.ok_or_else(|| StsError::invalid_token("it has no iss claim"))?;
        Ok(Self {
            text,
            algorithm: header.alg,
            key_id: header.kid,
            issuer: issuer.to_owned(),
        })
    }

    /// Verifies the token at `now` (seconds of Unix time) with its issuer's keys and audiences.
    pub(super) fn verify(
        &self,
        keys: &[Jwk],
        client_ids: &[String],
        now: i64,
    ) -> Result<VerifiedToken, StsError> {
        // The claims are checked below, with the gateway's clock.
        let mut validation = Validation::new(self.algorithm);
        validation.required_spec_claims.clear();
        validation.validate_exp = false;
        validation.validate_aud = false;
        let verified = keys.iter().filter(|key| self.suits(key)).find_map(|key| {
            let key = DecodingKey::from_jwk(key).ok()?;
            jsonwebtoken::decode::<Map<String, Value>>(self.text, &key, &validation).ok()
        });
        let unsigned = || StsError::invalid_token("no key of its issuer verifies its signature");
        let claims = verified.ok_or_else(unsigned)?.claims;
        let invalid =
            |name: &str| StsError::invalid_token(&format!("it has no valid {name} claim"));
        let time = |name: &str| {
            claims
                .get(name)
                .and_then(Value::as_f64)
                .ok_or_else(|| invalid(name))
        };
        if time("exp")? <= now as f64 {
            return Err(StsError::expired_token());
        }
        if claims.contains_key("nbf") && time("nbf")? > (now + SKEW_MAX) as f64 {
            return Err(StsError::invalid_token("it is not valid yet"));
        }
        let subject = claims.get("sub").and_then(Value::as_str);
        let subject = subject.filter(|subject| !subject.is_empty());
        let audiences = claims.get("aud").map(strings).unwrap_or_default();
        let audience = audiences.into_iter().find(|one| client_ids.contains(one));
        let foreign = || StsError::invalid_token("its aud claim is not a registered client ID");
        Ok(VerifiedToken {
            subject: subject.ok_or_else(|| invalid("sub"))?.to_owned(),
            audience: audience.ok_or_else(foreign)?,
            claims,
        })
    }

    /// Whether the issuer publishes `key` for this token's algorithm. Shared secrets never qualify,
    /// because a key set is public.
    fn suits(&self, key: &Jwk) -> bool {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let algorithms: &[Algorithm] = match &key.algorithm {
            AlgorithmParameters::RSA(_) => &[RS256, RS384, RS512, PS256, PS384, PS512],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => &[ES256],
            AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => &[ES384],
            AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
                &[EdDSA]
            }
            _ => &[],
        };
        let common = &key.common;
        let declared = common
            .key_algorithm
            .map(|name| name.to_string().parse().ok());
        algorithms.contains(&self.algorithm)
            && declared.is_none_or(|declared| declared == Some(self.algorithm))
            && matches!(common.public_key_use, None | Some(PublicKeyUse::Signature))
            && (self.key_id.is_none() || self.key_id == common.key_id)
    }
}

/// The values of a claim as a policy condition sees them.
pub(super) fn strings(claim: &Value) -> Vec<String> {
    let scalar = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => None,
    };
    match claim {
        Value::Array(values) => values.iter().filter_map(scalar).collect(),
        value => scalar(value).into_iter().collect(),
    }
}
