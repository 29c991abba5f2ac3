//! The tokens of an expression, and errors that name their position.

use std::str::FromStr;

use sqlparser::dialect::Dialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::Parser;
use sqlparser::tokenizer::{Location, Token, TokenWithSpan, Tokenizer};

use super::EXPRESSION_BYTES_MAX;
use crate::sql::error::{Error, Result, excerpt};
use crate::sql::path::Name;

/// Double quotes enclose a name, and backticks a timestamp. Both arrive as quoted words.
#[derive(Debug)]
struct SelectDialect;

impl Dialect for SelectDialect {
    fn is_identifier_start(&self, character: char) -> bool {
        character.is_alphabetic() || character == '_'
    }

    fn is_identifier_part(&self, character: char) -> bool {
        character.is_alphanumeric() || character == '_' || character == '$'
    }
}

/// Cuts the text into tokens, without white space and comments.
pub(super) fn tokenize(text: &str, has_units: bool) -> Result<Vec<TokenWithSpan>> {
    if text.len() > EXPRESSION_BYTES_MAX {
        let message = format!(
            "the expression has {} bytes, and the limit is {EXPRESSION_BYTES_MAX}",
            text.len()
        );
        return Err(Error::new("ExpressionTooLong", message));
    }
    let mut tokens = Vec::new();
    let mut rest = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut origin = Location::new(1, 1);
    loop {
        let mut tokenizer = Tokenizer::new(&SelectDialect, rest);
        let result = tokenizer.tokenize_with_location_into_buf_with_mapper(&mut tokens, |token| {
            let start = shifted(token.span.start, origin);
            TokenWithSpan::at(token.token, start, start)
        });
        let Err(error) = result else {
            check_numbers(&tokens, has_units)?;
            tokens.retain(|token| !matches!(token.token, Token::Whitespace(_)));
            return Ok(tokens);
        };
        // The tokenizer refuses the period in `list[0]._id`. It resumes after that period.
        let at = shifted(error.location, origin);
        let unread = text_from(rest, error.location);
        if !unread.starts_with("._") {
            let cause = error.message.to_lowercase();
            return Err(located("LexerInvalidLiteral", at, &cause));
        }
        tokens.push(TokenWithSpan::at(Token::Period, at, at));
        (rest, origin) = (&unread[1..], Location::new(at.line, at.column + 1));
    }
}

/// Refuses a number that runs into a word, such as `1_000`, whose end would be read as an alias.
fn check_numbers(tokens: &[TokenWithSpan], has_units: bool) -> Result<()> {
    for pair in tokens.windows(2) {
        if let (Token::Number(..), Token::Word(word)) = (&pair[0].token, &pair[1].token)
            && word.quote_style.is_none()
            && !(has_units && unit(&word.value).is_some())
        {
            let advice = match has_units {
                true => "use a unit such as GB or GiB",
                false => "add a space",
            };
            let word = excerpt(&word.value);
            let cause = format!("a number runs into {word}; remove it, or {advice}");
            return Err(located("LexerInvalidLiteral", pair[0].span.start, &cause));
        }
    }
    Ok(())
}

/// The bytes of a size unit, in any case. A bare prefix is binary, as on the command line.
pub(super) fn unit(word: &str) -> Option<i64> {
    let word = word.to_ascii_uppercase();
    if matches!(word.as_str(), "B" | "BYTE" | "BYTES") {
        return Some(1);
    }
    let mut powers = ['K', 'M', 'G', 'T', 'P'].into_iter().zip(1..);
    powers.find_map(|(prefix, power)| match word.strip_prefix(prefix)? {
        "" | "I" | "IB" => Some(1024_i64.pow(power)),
        "B" => Some(1000_i64.pow(power)),
        _ => None,
    })
}

/// Converts a location in a text that begins at `origin`.
fn shifted(location: Location, origin: Location) -> Location {
    match location.line {
        0 | 1 => Location::new(origin.line, origin.column + location.column - 1),
        line => Location::new(origin.line + line - 1, location.column),
    }
}

fn text_from(text: &str, location: Location) -> &str {
    let mut characters = text.chars();
    for _ in 1..location.line {
        characters.find(|character| *character == '\n');
    }
    for _ in 1..location.column {
        characters.next();
    }
    characters.as_str()
}

fn located(code: &'static str, at: Location, cause: &str) -> Error {
    match at.line {
        0 => Error::new(code, cause),
        line => Error::new(code, format!("line {line}, column {}: {cause}", at.column)),
    }
}

/// A cursor over tokens.
pub(super) struct Tokens(Parser<'static>);

impl Tokens {
    pub(super) fn new(tokens: Vec<TokenWithSpan>) -> Self {
        Self(Parser::new(&SelectDialect).with_tokens_with_locations(tokens))
    }

    pub(super) fn peek(&self, ahead: usize) -> &Token {
        &self.0.peek_nth_token_ref(ahead).token
    }

    pub(super) fn peek_keyword(&self, ahead: usize) -> Keyword {
        match self.peek(ahead) {
            Token::Word(word) => word.keyword,
            _ => Keyword::NoKeyword,
        }
    }

    /// The next token, if it is a word without quotes.
    pub(super) fn word(&self) -> Option<&str> {
        match self.peek(0) {
            Token::Word(word) if word.quote_style.is_none() => Some(&word.value),
            _ => None,
        }
    }

    pub(super) fn is_word(&self, any_of: &[&str]) -> bool {
        let listed = |word: &str| any_of.iter().any(|one| one.eq_ignore_ascii_case(word));
        self.word().is_some_and(listed)
    }

    pub(super) fn is_name(&self) -> bool {
        matches!(self.peek(0), Token::Word(word) if word.quote_style != Some('`'))
    }

    pub(super) fn advance(&mut self) {
        self.0.advance_token();
    }

    pub(super) fn take(&mut self, token: &Token) -> bool {
        self.0.consume_token(token)
    }

    pub(super) fn keyword(&mut self, keyword: Keyword) -> bool {
        self.0.parse_keyword(keyword)
    }

    pub(super) fn expect(&mut self, token: &Token) -> Result<()> {
        match self.take(token) {
            true => Ok(()),
            false => Err(self.expected(&format!("\"{token}\""))),
        }
    }

    pub(super) fn expect_keyword(&mut self, keyword: Keyword) -> Result<()> {
        match self.keyword(keyword) {
            true => Ok(()),
            false => Err(self.expected(&format!("{keyword:?}"))),
        }
    }

    /// Takes a word that `meaning` recognizes in upper case.
    pub(super) fn choice<T>(&mut self, meaning: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let chosen = meaning(&self.word()?.to_ascii_uppercase())?;
        self.advance();
        Some(chosen)
    }

    pub(super) fn name(&mut self) -> Result<Name> {
        let name = match self.peek(0) {
            Token::Word(word) if self.is_name() => Name {
                text: word.value.clone(),
                quoted: word.quote_style.is_some(),
            },
            _ => return Err(self.expected("a name")),
        };
        self.advance();
        Ok(name)
    }

    pub(super) fn unsigned<T: FromStr>(&mut self) -> Result<T> {
        let number = match self.peek(0) {
            Token::Number(digits, false) => digits.parse().ok(),
            _ => None,
        };
        let number = number.ok_or_else(|| self.expected("a whole number of 0 or more"))?;
        self.advance();
        Ok(number)
    }

    /// An error at the next token.
    pub(super) fn error(&self, code: &'static str, cause: &str) -> Error {
        located(code, self.0.peek_token_ref().span.start, cause)
    }

    pub(super) fn expected(&self, wanted: &str) -> Error {
        self.expected_as("ParseUnexpectedToken", wanted)
    }

    pub(super) fn expected_as(&self, code: &'static str, wanted: &str) -> Error {
        let cause = match self.peek(0) {
            Token::EOF => format!("expected {wanted}, but the expression ends"),
            token => format!("expected {wanted}, found {}", excerpt(&token.to_string())),
        };
        self.error(code, &cause)
    }
}
