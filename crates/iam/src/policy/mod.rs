//! AWS's policy language.
//!
//! Parsing is strict. A field, action, operator or condition key that would be ignored could turn a
//! denial into a grant, so it is refused with its position.

mod budget;
mod condition;
mod json;
mod parse;
mod pattern;
mod principal;
mod review;
mod vocabulary;

use std::sync::Arc;

use budget::Budget;
use condition::Condition;
use pattern::{Pattern, Template};
use principal::Principal;
pub(crate) use principal::Reach;
pub use review::Place;
pub use vocabulary::{canonical_key, is_action};

use crate::caller::CallerContext;
use crate::{Caller, Context, Decision, Request, StatementRef};

/// The largest policy, in bytes. It is S3's limit for bucket policies.
pub const MAX_POLICY_LEN: usize = 20 * 1024;

/// Whether `text` matches a short pattern with `*` and `?`.
pub(crate) fn wildcard_matches(pattern: &str, text: &str) -> bool {
    Pattern::new(pattern).matches(text, &Budget::new())
}

/// The kind of a policy, which determines the fields of its statements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyKind {
    /// A user, group, role or session. Statements have resources and no principals.
    Identity,
    /// A bucket. Statements have principals and resources.
    Bucket,
    /// A role, to say who may assume it. Statements have principals and no resources.
    Trust,
}

/// Why a policy is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct PolicyError {
    /// The path of the field, such as `Statement[0].Action`, or `policy` for the whole document.
    pub field: String,
    /// The cause.
    pub problem: String,
}

impl PolicyError {
    fn new(field: &str, problem: impl Into<String>) -> Self {
        Self {
            field: field.to_owned(),
            problem: problem.into(),
        }
    }
}

/// A parsed policy.
#[derive(Clone, Debug)]
pub struct Policy {
    description: Arc<str>,
    statements: Vec<Statement>,
}

#[derive(Clone, Debug)]
struct Statement {
    sid: Option<Arc<str>>,
    allows: bool,
    principals: Option<Selector<Principal>>,
    actions: Selector<Action>,
    resources: Option<Selector<Template>>,
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug)]
struct Action {
    text: String,
    /// In lower case.
    pattern: Pattern,
}

impl Action {
    /// Whether it belongs to another service, and so matches no request.
    fn is_foreign(&self) -> bool {
        let service = self.text.split(':').next().unwrap_or_default();
        vocabulary::is_other_service(&service.to_ascii_lowercase())
    }
}

/// The values of a field such as `Action`, or of its negation, `NotAction`.
#[derive(Clone, Debug)]
struct Selector<T> {
    negated: bool,
    items: Vec<T>,
}

impl<T> Selector<T> {
    fn selects(&self, matches: impl Fn(&T) -> bool) -> bool {
        self.items.iter().any(matches) != self.negated
    }
}

impl Statement {
    /// How the statement applies to the request, if it does.
    fn reach(&self, caller: Option<&Caller>, request: &Request, budget: &Budget) -> Option<Reach> {
        let reach = match &self.principals {
            None => Reach::Caller,
            Some(Selector { negated, items }) => {
                let named = items
                    .iter()
                    .filter_map(|principal| principal.reach(caller))
                    .max();
                match negated {
                    false => named?,
                    // Exempting an account does not exempt its users.
                    true if named == Some(Reach::Caller) => return None,
                    true => Reach::Caller,
                }
            }
        };
        let context = request.context;
        let covers = |resource: &Template| {
            resource
                .resolve(context, budget)
                .is_some_and(|pattern| pattern.matches(request.resource, budget))
        };
        let applies = self
            .actions
            .selects(|action| action.pattern.matches_action(request.action))
            && self
                .resources
                .as_ref()
                .is_none_or(|resources| resources.selects(covers))
            && self
                .conditions
                .iter()
                .all(|condition| condition.holds(context, budget));
        applies.then_some(reach)
    }
}

impl Policy {
    /// Parses and validates a policy. A byte order mark is ignored.
    pub fn parse(text: &str, kind: PolicyKind) -> Result<Self, PolicyError> {
        let description = match kind {
            PolicyKind::Identity => "the identity policy",
            PolicyKind::Bucket => "the bucket policy",
            PolicyKind::Trust => "the trust policy",
        };
        Ok(Self {
            description: description.into(),
            statements: parse::statements(text, kind)?,
        })
    }

    pub(crate) fn described_as(self, description: &str) -> Self {
        Self {
            description: description.into(),
            ..self
        }
    }

    /// Checks that every resource can match `bucket` or its objects.
    pub fn check_bucket(&self, bucket: &str) -> Result<(), PolicyError> {
        let arn = format!("arn:aws:s3:::{bucket}");
        for (index, statement) in self.statements.iter().enumerate() {
            let Some(resources) = &statement.resources else {
                continue;
            };
            if let Some(other) = resources.items.iter().find(|item| !item.may_cover(&arn)) {
                let not = if resources.negated { "Not" } else { "" };
                return Err(PolicyError::new(
                    &format!("Statement[{index}].{not}Resource"),
                    format!(
                        "{:?} is outside this bucket; use {arn} or {arn}/*",
                        other.text()
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Whether a statement allows everyone, without a condition that limits it to fixed principals
    /// or networks. This is S3's meaning of "public".
    pub fn is_public(&self) -> bool {
        self.statements.iter().any(|statement| {
            statement.allows
                && statement
                    .principals
                    .iter()
                    .any(|p| p.items.contains(&Principal::Everyone))
                && !statement.conditions.iter().any(Condition::limits_audience)
        })
    }

    /// Whether a statement allows something to the user or role with this ARN, by name.
    pub fn grants_to(&self, arn: &str) -> bool {
        let principal = Principal::Arn(arn.to_owned());
        let grants = self.statements.iter().filter(|statement| statement.allows);
        grants
            .flat_map(|statement| &statement.principals)
            .any(|principals| principals.items.contains(&principal))
    }

    /// Whether a condition or variable uses a key that starts with `prefix`, in any case.
    pub fn uses_key_prefix(&self, prefix: &str) -> bool {
        let starts = |key: &str| {
            key.get(..prefix.len())
                .is_some_and(|s| s.eq_ignore_ascii_case(prefix))
        };
        self.statements.iter().any(|statement| {
            let resources = statement
                .resources
                .iter()
                .flat_map(|resources| &resources.items);
            let conditions = statement.conditions.iter().flat_map(Condition::keys);
            resources
                .flat_map(Template::keys)
                .chain(conditions)
                .any(starts)
        })
    }

    /// Whether a statement allows the request and names resources of the admin API explicitly.
    pub(crate) fn delegates(&self, caller: &Caller, request: &Request) -> bool {
        let (caller, rest) = (Some(caller), request.context);
        let context: &dyn Context = &CallerContext { caller, rest };
        let request = Request {
            context,
            ..*request
        };
        let is_explicit = |resources: &Selector<Template>| {
            let is_admin = |item: &Template| item.text().starts_with(vocabulary::ADMIN_RESOURCE);
            !resources.negated && resources.items.iter().any(is_admin)
        };
        let budget = Budget::new();
        self.statements.iter().any(|statement| {
            statement.allows
                && statement.resources.as_ref().is_some_and(is_explicit)
                && statement.reach(caller, &request, &budget).is_some()
                && !budget.is_spent()
        })
    }

    /// Evaluates this policy alone. `caller` is `None` for an anonymous request.
    pub fn evaluate(&self, caller: Option<&Caller>, request: &Request) -> Decision {
        self.evaluate_reach(caller, request).0
    }

    /// Also tells whether a grant names the caller, or only its account.
    pub(crate) fn evaluate_reach(
        &self,
        caller: Option<&Caller>,
        request: &Request,
    ) -> (Decision, Reach) {
        let context: &dyn Context = &CallerContext {
            caller,
            rest: request.context,
        };
        let request = Request {
            context,
            ..*request
        };
        let mut grant: Option<(usize, Reach)> = None;
        let budget = Budget::new();
        for (index, statement) in self.statements.iter().enumerate() {
            let reach = statement.reach(caller, &request, &budget);
            // The statement, or a later one, may be a denial.
            if budget.is_spent() {
                let cause = "which takes too much work to evaluate for this request";
                let policy = format!("{}, {cause}", self.description).into();
                let sid = statement.sid.clone();
                let by = StatementRef::Statement { policy, index, sid };
                return (Decision::Deny(by), Reach::Caller);
            }
            let Some(reach) = reach else {
                continue;
            };
            if !statement.allows {
                return (Decision::Deny(self.reference(index)), Reach::Caller);
            }
            if grant.is_none_or(|(_, best)| reach > best) {
                grant = Some((index, reach));
            }
        }
        match grant {
            Some((index, reach)) => (Decision::Allow(self.reference(index)), reach),
            None => (Decision::Default, Reach::Caller),
        }
    }

    fn reference(&self, index: usize) -> StatementRef {
        let sid = self.statements[index].sid.clone();
        StatementRef::Statement {
            policy: self.description.clone(),
            index,
            sid,
        }
    }
}
