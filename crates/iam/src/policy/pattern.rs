//! Wildcards and policy variables.

use std::borrow::Cow;

use super::budget::Budget;
use super::vocabulary::canonical_key;
use crate::Context;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Token {
    Char(char),
    /// `?`: one character.
    One,
    /// `*`: any number of characters.
    Any,
}

fn token(c: char) -> Token {
    match c {
        '*' => Token::Any,
        '?' => Token::One,
        c => Token::Char(c),
    }
}

/// Text with wildcards.
#[derive(Clone, Debug, Default)]
pub(super) struct Pattern(Vec<Token>);

impl Pattern {
    pub(super) fn new(text: &str) -> Self {
        Self(text.chars().map(token).collect())
    }

    pub(super) fn matches(&self, text: &str, budget: &Budget) -> bool {
        glob(&self.0, text.chars(), budget)
    }

    /// Matches an action, in any case. Actions are short, so this shares no budget.
    pub(super) fn matches_action(&self, action: &str) -> bool {
        let lower = action.chars().map(|c| c.to_ascii_lowercase());
        glob(&self.0, lower, &Budget::new())
    }

    /// Compares a pattern without wildcards with `text`, ignoring case.
    pub(super) fn equals_ignoring_case(&self, text: &str) -> bool {
        let chars = self.0.iter().filter_map(|token| match token {
            Token::Char(c) => Some(*c),
            _ => None,
        });
        chars
            .flat_map(char::to_lowercase)
            .eq(text.chars().flat_map(char::to_lowercase))
    }

    /// Matches each of the six components of an ARN separately.
    pub(super) fn matches_arn(&self, arn: &str, budget: &Budget) -> bool {
        let mut parts = arn.splitn(6, ':');
        let mut patterns = self.0.splitn(6, |token| *token == Token::Char(':'));
        let matches = |pattern, part: &str| glob(pattern, part.chars(), budget);
        patterns.all(|pattern| parts.next().is_some_and(|part| matches(pattern, part)))
            && parts.next().is_none()
    }
}

/// Backtracks only to the latest `*`, so the time is at most the product of the two lengths.
fn glob(pattern: &[Token], mut text: impl Iterator<Item = char> + Clone, budget: &Budget) -> bool {
    let mut at = 0;
    let mut retry = None;
    while budget.charge(1) {
        if pattern.get(at) == Some(&Token::Any) {
            at += 1;
            if at == pattern.len() {
                return true;
            }
            retry = Some((at, text.clone()));
            continue;
        }
        match (pattern.get(at), text.next()) {
            (expected, None) => return expected.is_none(),
            (Some(Token::One), Some(_)) => at += 1,
            (Some(Token::Char(expected)), Some(c)) if *expected == c => at += 1,
            _ => {
                let Some((after_star, rest)) = &mut retry else {
                    return false;
                };
                rest.next();
                (at, text) = (*after_star, rest.clone());
            }
        }
    }
    false
}

#[derive(Clone, Debug)]
struct Variable {
    /// The number of tokens before the variable.
    at: usize,
    key: String,
    default: Option<String>,
}

/// A pattern with variables, such as `home/${aws:username}/*`.
#[derive(Clone, Debug)]
pub(super) struct Template {
    text: String,
    fixed: Pattern,
    variables: Vec<Variable>,
}

/// Bounds the memory and time that a request's values can add to one pattern.
const MAX_VARIABLES: usize = 10;

impl Template {
    /// Parses `text`. The flags say whether `${...}`, and `*` and `?`, are special.
    pub(super) fn parse(text: &str, variables: bool, wildcards: bool) -> Result<Self, String> {
        let convert = if wildcards { token } else { Token::Char };
        let (mut tokens, mut found, mut rest) = (Vec::new(), Vec::new(), text);
        while let Some((before, after)) = rest.split_once("${").filter(|_| variables) {
            tokens.extend(before.chars().map(convert));
            let (inner, after) = after
                .split_once('}')
                .ok_or_else(|| format!("{text:?} has an unclosed ${{"))?;
            rest = after;
            match inner {
                "*" | "?" | "$" => tokens.extend(inner.chars().map(Token::Char)),
                _ => found.push(variable(inner, tokens.len())?),
            }
        }
        if found.len() > MAX_VARIABLES {
            return Err(format!("{text:?} has more than {MAX_VARIABLES} variables"));
        }
        tokens.extend(rest.chars().map(convert));
        Ok(Self {
            text: text.to_owned(),
            fixed: Pattern(tokens),
            variables: found,
        })
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &str> {
        self.variables.iter().map(|variable| variable.key.as_str())
    }

    /// Whether it matches exactly one string.
    pub(super) fn is_fixed(&self) -> bool {
        self.variables.is_empty() && self.fixed.0.iter().all(|t| matches!(t, Token::Char(_)))
    }

    /// Substitutes the variables, whose values are never wildcards. Returns `None`, which matches
    /// nothing, if one has neither a single value nor a default.
    pub(super) fn resolve(
        &self,
        context: &dyn Context,
        budget: &Budget,
    ) -> Option<Cow<'_, Pattern>> {
        if self.variables.is_empty() {
            return Some(Cow::Borrowed(&self.fixed));
        }
        let (mut tokens, mut copied) = (Vec::new(), 0);
        for Variable { at, key, default } in &self.variables {
            let values = budget.values(context, key);
            let value = match values.as_deref() {
                Some([value]) => value,
                _ => default.as_ref()?,
            };
            tokens.extend(&self.fixed.0[copied..*at]);
            tokens.extend(value.chars().map(Token::Char));
            copied = *at;
        }
        tokens.extend(&self.fixed.0[copied..]);
        Some(Cow::Owned(Pattern(tokens)))
    }

    /// The pattern with a `*` for each variable.
    fn widened(&self) -> Vec<Token> {
        let mut tokens = self.fixed.0.clone();
        let variables = self.variables.iter().rev();
        variables.for_each(|variable| tokens.insert(variable.at, Token::Any));
        tokens
    }

    /// Whether some values of its variables make it match `text`.
    pub(super) fn may_match(&self, text: &str) -> bool {
        glob(&self.widened(), text.chars(), &Budget::new())
    }

    /// Whether it can match a longer text that begins with `start`.
    pub(super) fn may_extend(&self, start: &str) -> bool {
        let mut tokens = self.widened().into_iter();
        for expected in start.chars() {
            match tokens.next() {
                Some(Token::Any) => return true,
                Some(token) if token == Token::One || token == Token::Char(expected) => {}
                _ => return false,
            }
        }
        tokens.next().is_some()
    }

    /// Whether it can match the bucket with this ARN, or an object in it.
    pub(super) fn may_cover(&self, bucket_arn: &str) -> bool {
        let tokens = self.widened();
        let head = tokens
            .split(|token| *token == Token::Char('/'))
            .next()
            .unwrap_or_default();
        // A `*` in the bucket's name can also match the start of a key.
        let end = head
            .iter()
            .position(|token| *token == Token::Any)
            .map_or(head.len(), |i| i + 1);
        glob(&head[..end], bucket_arn.chars(), &Budget::new())
    }
}

/// Parses `KEY` or `KEY, 'DEFAULT'`.
fn variable(inner: &str, at: usize) -> Result<Variable, String> {
    let (name, default) = match inner.split_once(',') {
        None => (inner, None),
        Some((name, quoted)) => {
            let default = quoted
                .trim()
                .strip_prefix('\'')
                .and_then(|s| s.strip_suffix('\''));
            let problem = || format!("the default of variable {name:?} must be in single quotes");
            (name, Some(default.ok_or_else(problem)?.to_owned()))
        }
    };
    let key = canonical_key(name.trim()).ok_or_else(|| format!("unknown variable {name:?}"))?;
    Ok(Variable { at, key, default })
}
