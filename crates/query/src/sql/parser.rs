//! The grammar of statements and paths.
//!
//! sqlparser supplies the tokenizer and the cursor. Its own grammar of expressions is not used:
//! it lacks parts of the dialect, and it builds `1 + 1 + ...` as a tree whose depth no limit
//! covers. This grammar never backtracks.

mod call;
mod operator;
mod tokens;

use std::collections::{BTreeMap, HashSet};

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::{Token, TokenWithSpan};

use self::tokens::Tokens;
use super::aggregate::Aggregate;
use super::error::{Error, Result};
use super::expression::Expr;
use super::path::{Name, Path, Step};
use super::statement::{Predicate, Query, Remarks};
use super::timestamp::Timestamp;

/// The length of the longest statement or condition, as in AWS.
pub const EXPRESSION_BYTES_MAX: usize = 256 << 10;

/// The most levels of nesting in an expression, and the most steps in a path.
const DEPTH_MAX: usize = 128;

/// Words that would be ambiguous as the first name of a path or as an alias without `AS`.
const RESERVED: [&str; 18] = [
    "AND", "AS", "BETWEEN", "DISTINCT", "ELSE", "END", "ESCAPE", "FROM", "IN", "IS", "LIKE",
    "LIMIT", "NOT", "OR", "SELECT", "THEN", "WHEN", "WHERE",
];

/// Words that begin a clause of standard SQL that the dialect lacks.
const UNSUPPORTED: [&str; 12] = [
    "CROSS",
    "EXCEPT",
    "FULL",
    "GROUP",
    "HAVING",
    "INNER",
    "INTERSECT",
    "JOIN",
    "LEFT",
    "OFFSET",
    "ORDER",
    "UNION",
];

pub(super) fn query(text: &str, now: Timestamp) -> Result<Query> {
    let mut list = tokens::tokenize(text, false)?;
    let length = length(&list);
    // The select list is read last, because it uses the alias that FROM defines.
    let from = from_position(&list);
    let clauses = list[from..].to_vec();
    list.truncate(from + 1);
    let mut list = Tokens::new(list);
    list.expect_keyword(Keyword::SELECT)?;
    if clauses.is_empty() {
        let message = "the statement has no FROM clause; add FROM S3Object";
        return Err(Error::new("ParseSelectMissingFrom", message));
    }

    let mut parser = Parser::new(Tokens::new(clauses), now);
    let (wildcard, source) = parser.table()?;
    let filter = parser.tokens.keyword(Keyword::WHERE);
    let filter = filter.then(|| parser.expression()).transpose()?;
    let limit = parser.tokens.keyword(Keyword::LIMIT);
    let limit = limit.then(|| parser.tokens.unsigned()).transpose()?;
    parser.end()?;

    let filter_columns = parser.columns.len();
    parser.tokens = list;
    let (items, names) = parser.select_list()?;
    let columns = parser.columns();
    let into_array = |steps: &[Step]| matches!(steps, [Step::Index(_) | Step::Elements, ..]);
    let indexed = match source.is_empty() {
        true => columns.iter().any(|path| into_array(&path.steps)),
        false => into_array(&source),
    };
    Ok(Query {
        columns,
        filter_columns,
        source,
        spreads_arrays: wildcard && !indexed,
        filter,
        items,
        names,
        limit,
        weight: parser.weight(length),
        aggregates: parser.aggregates,
    })
}

pub(super) fn predicate(text: &str, now: Timestamp) -> Result<Predicate> {
    let tokens = tokens::tokenize(text, true)?;
    let length = length(&tokens);
    let mut parser = Parser::new(Tokens::new(tokens), now);
    parser.has_units = true;
    let condition = parser.expression()?;
    parser.end()?;
    if let Some(constant) = condition.literal() {
        constant.to_bool()?;
    }
    Ok(Predicate {
        columns: parser.columns(),
        condition,
        weight: parser.weight(length),
        remarks: parser.remarks,
    })
}

/// Counts the tokens, and long strings as several.
fn length(tokens: &[TokenWithSpan]) -> usize {
    let length = |token: &TokenWithSpan| match &token.token {
        Token::SingleQuotedString(text) => 1 + text.len() / 8,
        _ => 1,
    };
    tokens.iter().map(length).sum()
}

/// The position of the `FROM` that ends the select list, or the number of tokens.
fn from_position(tokens: &[TokenWithSpan]) -> usize {
    let (mut depth, mut after_period, mut nested) = (0, false, tokens.len());
    for (position, token) in tokens.iter().enumerate() {
        match &token.token {
            Token::LParen => depth += 1,
            Token::RParen => depth -= 1,
            Token::Word(word) if word.keyword == Keyword::FROM && !after_period => {
                if depth <= 0 {
                    return position;
                }
                nested = position;
            }
            _ => {}
        }
        after_period = token.token == Token::Period;
    }
    // If a parenthesis is left open, the select list reports it.
    if depth > 0 { nested } else { tokens.len() }
}

struct Parser {
    tokens: Tokens,
    now: Timestamp,
    /// The name by which paths refer to the record.
    alias: Option<Name>,
    /// The position of each path that has been read.
    columns: BTreeMap<Path, usize>,
    aggregates: Vec<(Aggregate, Expr)>,
    aggregates_allowed: bool,
    /// The first path of the select list that is outside an aggregate.
    ungrouped: Option<Path>,
    /// The name in which the latest path ended.
    last_name: Option<String>,
    /// The number of expressions that are open.
    depth: usize,
    /// The greatest depth of a node of the innermost open expression.
    height: usize,
    /// The passes that `LIKE` patterns make over their text, beyond one each.
    extra_passes: usize,
    concatenations: usize,
    /// Whether a word after a number is a unit. In a statement, it can be an alias.
    has_units: bool,
    remarks: Remarks,
}

impl Parser {
    fn new(tokens: Tokens, now: Timestamp) -> Self {
        Self {
            tokens,
            now,
            alias: None,
            columns: BTreeMap::new(),
            aggregates: Vec::new(),
            aggregates_allowed: false,
            ungrouped: None,
            last_name: None,
            depth: 0,
            height: 0,
            extra_passes: 0,
            concatenations: 0,
            has_units: false,
            remarks: Remarks::default(),
        }
    }

    /// Each `||` can add the whole record again to the text that the other operations read.
    fn weight(&self, length: usize) -> usize {
        (length + self.extra_passes).saturating_mul(1 + self.concatenations)
    }

    fn columns(&mut self) -> Vec<Path> {
        let mut columns = Vec::from_iter(std::mem::take(&mut self.columns));
        columns.sort_unstable_by_key(|(_, position)| *position);
        columns.into_iter().map(|(path, _)| path).collect()
    }

    /// Reads `FROM`. Returns whether `[*]` follows `S3Object`, and the steps after that.
    fn table(&mut self) -> Result<(bool, Vec<Step>)> {
        self.tokens.expect_keyword(Keyword::FROM)?;
        if !self.tokens.is_word(&["S3OBJECT"]) {
            return Err(self.tokens.expected("S3Object"));
        }
        let mut steps = self.path()?;
        let wildcard = steps.get(1) == Some(&Step::Elements);
        if steps.len() > 1 && !wildcard {
            let message = "a path in FROM must begin with S3Object[*]";
            return Err(Error::new("ParseInvalidPathComponent", message));
        }
        self.alias = match (self.alias()?, &steps[..]) {
            (Some(alias), _) => Some(alias),
            (None, [.., Step::Name(name)] | [Step::Name(name), _]) => Some(name.clone()),
            (None, _) => None,
        };
        steps.drain(..1 + usize::from(wildcard));
        Ok((wildcard, steps))
    }

    fn alias(&mut self) -> Result<Option<Name>> {
        let follows = self.tokens.keyword(Keyword::AS)
            || self.tokens.is_name()
                && !self.tokens.is_word(&RESERVED)
                && !self.tokens.is_word(&UNSUPPORTED);
        follows.then(|| self.tokens.name()).transpose()
    }

    fn end(&mut self) -> Result<()> {
        self.tokens.take(&Token::SemiColon);
        if self.tokens.is_word(&UNSUPPORTED) {
            let cause = "joins, grouping, ordering, offsets and set operations are not supported";
            return Err(self.tokens.error("UnsupportedSqlStructure", cause));
        }
        match self.tokens.peek(0) {
            Token::EOF => Ok(()),
            _ => Err(self.tokens.expected("the end of the expression")),
        }
    }

    /// Returns the items and their names. `*` has none.
    fn select_list(&mut self) -> Result<(Vec<Expr>, Vec<String>)> {
        let (mut items, mut names) = (Vec::new(), Vec::new());
        if self.star() {
            if self.tokens.peek(0) == &Token::Comma {
                return Err(self.star_is_not_alone());
            }
            self.tokens.expect_keyword(Keyword::FROM)?;
            return Ok((items, names));
        }
        self.aggregates_allowed = true;
        let mut taken = HashSet::new();
        while items.is_empty() || self.tokens.take(&Token::Comma) {
            if self.star() {
                return Err(self.star_is_not_alone());
            }
            let item = self.expression()?;
            let own = self.last_name.take();
            let own = own.filter(|_| matches!(item, Expr::Column(..)));
            let name = self.alias()?.map(|alias| alias.text).or(own);
            items.push(item);
            // A JSON row must not repeat a name.
            let name = name.filter(|name| !taken.contains(name));
            let mut name = name.unwrap_or_else(|| format!("_{}", items.len()));
            while !taken.insert(name.clone()) {
                name.push('_');
            }
            names.push(name);
        }
        self.tokens.expect_keyword(Keyword::FROM)?;
        if let (Some(path), false) = (&self.ungrouped, self.aggregates.is_empty()) {
            let message = format!(
                "the select list has aggregates, so the column {path} must be inside one too"
            );
            return Err(Error::new("UnsupportedSqlStructure", message));
        }
        Ok((items, names))
    }

    /// Takes `*` or `alias.*`.
    fn star(&mut self) -> bool {
        if let [Token::Word(word), Token::Period, Token::Mul] =
            [0, 1, 2].map(|n| self.tokens.peek(n))
            && (word.value == "_1" || self.is_alias(&word.value, word.quote_style.is_some()))
        {
            self.tokens.advance();
            self.tokens.advance();
        }
        self.tokens.take(&Token::Mul)
    }

    fn star_is_not_alone(&self) -> Error {
        let cause = "* must be the only item of the select list";
        (self.tokens).error("ParseAsteriskIsNotAloneInSelectList", cause)
    }

    fn is_alias(&self, text: &str, quoted: bool) -> bool {
        self.alias.as_ref().is_some_and(|alias| match quoted {
            true => alias.text == text,
            false => alias.matches(text) || alias.text.eq_ignore_ascii_case(text),
        })
    }

    fn column(&mut self) -> Result<Expr> {
        let mut steps = self.path()?;
        if steps.contains(&Step::Elements) || steps.contains(&Step::Fields) {
            let cause = "only the path of FROM may have wildcards";
            return Err(self.tokens.error("ParseInvalidPathComponent", cause));
        }
        self.last_name = match steps.last() {
            Some(Step::Name(name)) => Some(name.text.clone()),
            _ => None,
        };
        if let [Step::Name(first), rest @ ..] = &steps[..]
            && (self.is_alias(&first.text, first.quoted)
                || first.position() == Some(0) && !rest.is_empty())
        {
            steps.remove(0);
        }
        let path = Path { steps };
        if path
            .first()
            .is_some_and(|name| !name.quoted && name.text == "_0")
        {
            let cause = "column numbers begin with _1";
            return Err(self.tokens.error("InvalidColumnIndex", cause));
        }
        if self.aggregates_allowed && self.ungrouped.is_none() {
            self.ungrouped = Some(path.clone());
        }
        let next = self.columns.len();
        let position = *self.columns.entry(path.clone()).or_insert(next);
        Ok(Expr::Column(position, path))
    }

    fn path(&mut self) -> Result<Vec<Step>> {
        let mut steps = vec![Step::Name(self.tokens.name()?)];
        while steps.len() <= DEPTH_MAX {
            if self.tokens.take(&Token::Period) {
                steps.push(match self.tokens.take(&Token::Mul) {
                    true => Step::Fields,
                    false => Step::Name(self.tokens.name()?),
                });
            } else if self.tokens.take(&Token::LBracket) {
                steps.push(self.subscript()?);
                self.tokens.expect(&Token::RBracket)?;
            } else {
                return Ok(steps);
            }
        }
        Err(self.too_deep())
    }

    fn subscript(&mut self) -> Result<Step> {
        let step = match self.tokens.peek(0) {
            Token::Mul => Step::Elements,
            Token::SingleQuotedString(text) => Step::Name(Name {
                text: text.clone(),
                quoted: true,
            }),
            _ => return self.tokens.unsigned().map(Step::Index),
        };
        self.tokens.advance();
        Ok(step)
    }

    fn too_deep(&self) -> Error {
        let cause = format!("the expression is nested more than {DEPTH_MAX} levels deep");
        self.tokens.error("UnsupportedSqlStructure", &cause)
    }
}
