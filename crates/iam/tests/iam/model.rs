//! Compares the evaluator with a naive model, on random policies and requests.

use enfilade_iam::{Decision, Policy, PolicyKind, ROOT_ACCOUNT, Request, User, decide};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use crate::{Documents, OTHER_ACCOUNT, bucket_policy, context, text, user};

const USER_ARN: &str = "arn:aws:iam::000000000000:user/a";

/// The values of a field, and whether it is negated.
type Field = (Vec<String>, bool);

#[derive(Clone, Debug)]
struct Statement {
    allows: bool,
    principals: Field,
    actions: Field,
    resources: Field,
    /// An operator on `s3:prefix`, and its operands.
    condition: Option<(String, Vec<String>)>,
}

/// A request by user `a` of the root account, or an anonymous one.
#[derive(Clone, Debug)]
struct Case {
    anonymous: bool,
    owner: bool,
    same_account: bool,
    acl: bool,
    action: &'static str,
    resource: String,
    prefixes: Vec<String>,
}

fn glob(pattern: &[u8], text: &[u8]) -> bool {
    match pattern {
        [] => text.is_empty(),
        [b'*', rest @ ..] => (0..=text.len()).any(|skip| glob(rest, &text[skip..])),
        [c, rest @ ..] => {
            text.first().is_some_and(|t| t == c || *c == b'?') && glob(rest, &text[1..])
        }
    }
}

impl Case {
    fn matches(&self, pattern: &str, text: &str, wildcards: bool) -> bool {
        let resolved = pattern.replace("${aws:username}", "a");
        let equal = if wildcards {
            glob(resolved.as_bytes(), text.as_bytes())
        } else {
            resolved == text
        };
        equal && !(self.anonymous && resolved != pattern)
    }

    fn satisfies(&self, operator: &str, operands: &[String]) -> bool {
        let (like, not) = (operator.contains("Like"), operator.contains("Not"));
        let hit = |value: &&String| operands.iter().any(|o| self.matches(o, value, like));
        let (all, hits) = (
            self.prefixes.len(),
            self.prefixes.iter().filter(hit).count(),
        );
        let passing = if not { all - hits } else { hits };
        match operator.split_once(':') {
            _ if all == 0 && operator.ends_with("IfExists") => true,
            Some(("ForAllValues", _)) => passing == all,
            Some(_) => passing > 0,
            None => (hits > 0) != not,
        }
    }

    /// Whether the statement applies, whoever it names.
    fn covered_by(&self, statement: &Statement) -> bool {
        let Statement {
            actions,
            resources,
            condition,
            ..
        } = statement;
        let action = self.action.to_lowercase();
        actions
            .0
            .iter()
            .any(|a| self.matches(&a.to_lowercase(), &action, true))
            != actions.1
            && resources
                .0
                .iter()
                .any(|r| self.matches(r, &self.resource, true))
                != resources.1
            && condition
                .iter()
                .all(|(operator, operands)| self.satisfies(operator, operands))
    }

    fn named_by(&self, statement: &Statement, through_account: bool) -> bool {
        let (principals, negated) = &statement.principals;
        let by_account = self.owner || (through_account && !negated);
        let names = |principal: &String| match principal.as_str() {
            "*" => true,
            USER_ARN => !self.anonymous,
            ROOT_ACCOUNT => !self.anonymous && by_account,
            _ => false,
        };
        principals.iter().any(names) != *negated
    }

    /// `Some(true)` for a grant, `Some(false)` for an explicit denial.
    fn expected(&self, identity: &[Statement], bucket: &[Statement]) -> Option<bool> {
        let own = |allows| {
            !self.anonymous
                && identity
                    .iter()
                    .any(|s| s.allows == allows && self.covered_by(s))
        };
        let theirs = |allows, through_account| {
            let named = bucket.iter().filter(|s| self.named_by(s, through_account));
            named
                .into_iter()
                .any(|s| s.allows == allows && self.covered_by(s))
        };
        if own(false) || theirs(false, true) {
            return Some(false);
        }
        let allowed = match (self.anonymous, self.same_account) {
            (true, _) => theirs(true, true) || self.acl,
            (false, true) => self.owner || own(true) || theirs(true, false),
            (false, false) => (self.owner || own(true)) && (theirs(true, true) || self.acl),
        };
        allowed.then_some(true)
    }
}

fn to_json(statements: &[Statement], with_principals: bool) -> Value {
    let convert = |statement: &Statement| {
        let name = |name, field: &Field| format!("{}{name}", if field.1 { "Not" } else { "" });
        let Statement {
            allows,
            principals,
            actions,
            resources,
            condition,
        } = statement;
        let mut value = json!({
            "Effect": if *allows { "Allow" } else { "Deny" },
            name("Action", actions): actions.0,
            name("Resource", resources): resources.0,
        });
        if with_principals {
            value[name("Principal", principals)] = json!({"AWS": principals.0});
        }
        if let Some((operator, operands)) = condition {
            value["Condition"] = json!({operator: {"s3:prefix": operands}});
        }
        value
    };
    statements.iter().map(convert).collect()
}

fn pattern() -> impl Strategy<Value = String> {
    vec(
        select(&["a", "b", "*", "*", "?", "${aws:username}"][..]),
        1..4,
    )
    .prop_map(|p| p.concat())
}

fn field(item: impl Strategy<Value = String>) -> impl Strategy<Value = Field> {
    (vec(item, 1..3), prop::bool::weighted(0.2))
}

fn statement() -> impl Strategy<Value = Statement> {
    let words = |words: &'static [&str]| select(words).prop_map(str::to_owned);
    let operator = "(ForAllValues:|ForAnyValue:)?String(Not)?(Equals|Like)(IfExists)?";
    (
        prop::bool::weighted(0.75),
        field(words(&["*", USER_ARN, ROOT_ACCOUNT, OTHER_ACCOUNT])),
        field(words(&["*", "s3:Get*", "S3:putobject", "s3:???Object"])),
        field(pattern().prop_map(|name| format!("arn:aws:s3:::{name}"))),
        prop::option::of((operator, vec(pattern(), 1..3))),
    )
        .prop_map(
            |(allows, (principals, not), actions, resources, condition)| Statement {
                allows,
                principals: (principals, not && !allows),
                actions,
                resources,
                condition,
            },
        )
}

fn case() -> impl Strategy<Value = Case> {
    let actions = select(&["s3:GetObject", "s3:PutObject", "s3:ListBucket"][..]);
    let (rarely, either) = (prop::bool::weighted(0.25), any::<bool>());
    (
        rarely,
        rarely,
        either,
        rarely,
        actions,
        "arn:aws:s3:::[ab*]{1,4}",
        vec("[ab]{0,2}", 0..3),
    )
        .prop_map(
            |(anonymous, owner, same_account, acl, action, resource, prefixes)| Case {
                anonymous,
                owner,
                same_account,
                acl,
                action,
                resource,
                prefixes,
            },
        )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn decisions_agree_with_the_model(
        identity in vec(statement(), 1..3),
        bucket in vec(statement(), 1..4),
        cases in vec(case(), 16),
    ) {
        let documents = Documents::default().raw("policy", "p", text(to_json(&identity, false)));
        let callers = [false, true].map(|owns_account| {
            let user = User { owns_account, ..user("a", &["p"]) };
            documents.clone().with("user", &user).load().caller("a").unwrap()
        });
        let policy = bucket_policy(to_json(&bucket, true));
        for case in cases {
            let caller = (!case.anonymous).then_some(&callers[usize::from(case.owner)]);
            let prefixes: Vec<&str> = case.prefixes.iter().map(String::as_str).collect();
            let context = &context("s3:prefix", &prefixes);
            let request = Request { action: case.action, resource: &case.resource, context };
            let account = if case.same_account { ROOT_ACCOUNT } else { OTHER_ACCOUNT };
            let decision = decide(caller, &request, account, Some(&policy), case.acl);
            let actual = (decision != Decision::Default).then(|| decision.is_allowed());
            prop_assert_eq!(actual, case.expected(&identity, &bucket), "{:?}", case);
        }
    }

    #[test]
    fn a_damaged_policy_never_panics(
        statements in vec(statement(), 1..3),
        at in any::<prop::sample::Index>(),
        damage in r#"[${}:,'"é*\\]{0,3}"#,
    ) {
        let mut document = text(to_json(&statements, true));
        let at = at.index(document.len());
        document.replace_range(at..=at, &damage);
        if let Ok(policy) = Policy::parse(&document, PolicyKind::Bucket) {
            let _ = (policy.check_bucket("a"), policy.is_public());
            policy.evaluate(None, &Request { action: "s3:GetObject", resource: "a", context: &() });
        }
    }
}
