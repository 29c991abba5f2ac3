//! The grammar of operators and their operands.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::Token;

use super::tokens::unit;
use super::{DEPTH_MAX, Parser, RESERVED};
use crate::sql::clause::{Clause, Test};
use crate::sql::compare::Comparison;
use crate::sql::error::Result;
use crate::sql::expression::{Case, Condition, Expr};
use crate::sql::function::Function;
use crate::sql::number::Operator;
use crate::sql::timestamp::Timestamp;
use crate::sql::value::Value;

/// Later levels bind more tightly.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Lowest,
    Or,
    And,
    Not,
    Comparison,
    Concatenation,
    Sum,
    Product,
}

impl Parser {
    pub(super) fn expression(&mut self) -> Result<Expr> {
        self.above(Precedence::Lowest)
    }

    /// Reads expressions that are separated by commas, and the token that closes the list.
    pub(super) fn list(&mut self, close: &Token) -> Result<Vec<Expr>> {
        let mut items = Vec::new();
        if self.tokens.peek(0) != close {
            while items.is_empty() || self.tokens.take(&Token::Comma) {
                items.push(self.expression()?);
            }
        }
        self.tokens.expect(close)?;
        Ok(items)
    }

    /// Reads an expression whose operators bind more tightly than `floor`.
    fn above(&mut self, floor: Precedence) -> Result<Expr> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.too_deep());
        }
        let outer = std::mem::replace(&mut self.height, self.depth);
        let mut left = self.operand()?;
        while let Some(level) = self.next_precedence().filter(|level| *level > floor) {
            // An operator pushes all that precedes it one level down without any recursion here.
            self.height += 1;
            if self.height > DEPTH_MAX {
                return Err(self.too_deep());
            }
            left = self.operation(left, level)?;
        }
        self.height = self.height.max(outer);
        self.depth -= 1;
        Ok(left)
    }

    fn next_precedence(&self) -> Option<Precedence> {
        Some(match self.tokens.peek(0) {
            Token::Mul | Token::Div | Token::Mod => Precedence::Product,
            Token::Plus | Token::Minus => Precedence::Sum,
            Token::StringConcat => Precedence::Concatenation,
            token if comparison(token).is_some() => Precedence::Comparison,
            // Without a pattern, the word is an alias.
            _ if self.tokens.is_word(&["ILIKE"]) => {
                let ends = [Keyword::FROM, Keyword::WHERE].contains(&self.tokens.peek_keyword(1));
                (!ends && self.tokens.peek(1) != &Token::Comma).then_some(Precedence::Comparison)?
            }
            _ => match self.tokens.peek_keyword(0) {
                Keyword::OR => Precedence::Or,
                Keyword::AND => Precedence::And,
                Keyword::IS | Keyword::NOT | Keyword::IN | Keyword::BETWEEN | Keyword::LIKE => {
                    Precedence::Comparison
                }
                _ => return None,
            },
        })
    }

    /// Reads one comparison, or a whole chain of other operators of one level.
    fn operation(&mut self, left: Expr, level: Precedence) -> Result<Expr> {
        if level == Precedence::Comparison {
            return self.condition(left).map(Expr::from);
        }
        let (mut operators, mut operands) = (Vec::new(), Vec::new());
        while self.next_precedence() == Some(level) {
            operators.extend(arithmetic(self.tokens.peek(0)));
            self.tokens.advance();
            operands.push(self.above(level)?);
        }
        if !operators.is_empty() {
            let rest: Vec<_> = operators.into_iter().zip(operands).collect();
            self.note_division(&left, &rest);
            return Expr::Arithmetic(Box::new(left), rest).folded();
        }
        operands.insert(0, left);
        match level {
            Precedence::Or => Ok(Condition::Or(operands).into()),
            Precedence::And => Ok(Condition::And(operands).into()),
            _ => {
                self.concatenations += operands.len() - 1;
                Expr::Concatenation(operands).folded()
            }
        }
    }

    /// Notes a chain that divides only integers and columns, unless it is known to be exact.
    fn note_division(&mut self, first: &Expr, rest: &[(Operator, Expr)]) {
        let is_division = |(operator, _): &(Operator, Expr)| matches!(operator, Operator::Divide);
        let Some(end) = rest.iter().position(is_division) else {
            return;
        };
        let (mut columns, mut numbers) = (Vec::new(), Vec::new());
        for operand in rest[..=end].iter().map(|it| &it.1).chain([first]) {
            match operand {
                Expr::Column(column, _) => columns.push(*column),
                Expr::Literal(Value::Int(number)) => numbers.push(*number),
                _ => return,
            }
        }
        if !matches!(numbers[..], [divisor, number] if number.checked_rem(divisor) == Some(0)) {
            self.remarks.divisions.push(columns);
        }
    }

    fn note(&mut self, left: &Expr, test: Test, right: &Expr) {
        self.remarks.clauses.extend(Clause::of(left, test, right));
    }

    fn condition(&mut self, left: Expr) -> Result<Condition> {
        if let Some(comparison) = comparison(self.tokens.peek(0)) {
            self.tokens.advance();
            let right = self.term()?;
            self.note(&left, Test::of(comparison), &right);
            self.note(&right, Test::of(comparison.mirrored()), &left);
            return Ok(Condition::Compare(left, comparison, right));
        }
        let is = self.tokens.keyword(Keyword::IS);
        let negated = self.tokens.keyword(Keyword::NOT);
        let condition = if is {
            self.is(left)
        } else if self.tokens.keyword(Keyword::IN) {
            self.membership(left)
        } else if self.tokens.keyword(Keyword::BETWEEN) {
            self.between(left)
        } else if self.tokens.keyword(Keyword::LIKE) {
            self.like(left, Test::Like)
        } else if self.tokens.keyword(Keyword::ILIKE) {
            self.like(left, Test::LikeIgnoringCase)
        } else {
            Err(self.tokens.expected("IN, BETWEEN, LIKE or ILIKE"))
        };
        condition.map(|condition| match negated {
            true => Condition::Not(condition.into()),
            false => condition,
        })
    }

    /// Reads an operand of a comparison.
    fn term(&mut self) -> Result<Expr> {
        self.above(Precedence::Comparison)
    }

    fn is(&mut self, left: Expr) -> Result<Condition> {
        let condition = self.tokens.choice(|word| match constant(word)? {
            Value::Bool(value) => Some(Condition::Is(left, value)),
            Value::Missing => Some(Condition::IsMissing(left)),
            _ => Some(Condition::IsNull(left)),
        });
        condition.ok_or_else(|| self.tokens.expected("NULL, MISSING, TRUE or FALSE"))
    }

    fn membership(&mut self, left: Expr) -> Result<Condition> {
        let members = if self.tokens.take(&Token::LParen) {
            self.list(&Token::RParen)?
        } else if self.tokens.take(&Token::LBracket) {
            self.list(&Token::RBracket)?
        } else {
            return Ok(Condition::InList(left, self.term()?));
        };
        for member in &members {
            self.note(&left, Test::Equal, member);
        }
        Ok(Condition::among(left, members))
    }

    fn between(&mut self, left: Expr) -> Result<Condition> {
        let low = self.term()?;
        self.tokens.expect_keyword(Keyword::AND)?;
        let high = self.term()?;
        self.note(&left, Test::From, &low);
        self.note(&left, Test::UpTo, &high);
        Ok(Condition::Between(left, low, high))
    }

    fn like(&mut self, left: Expr, test: Test) -> Result<Condition> {
        let pattern = self.term()?;
        self.note(&left, test, &pattern);
        let escape = self.tokens.keyword(Keyword::ESCAPE);
        let escape = escape.then(|| self.term()).transpose()?;
        let fold = |part| match test {
            Test::Like => Ok(part),
            _ => Expr::Call(Function::Fold, vec![part]).folded(),
        };
        let like = Condition::like(fold(left)?, fold(pattern)?, escape.map(fold).transpose()?)?;
        self.extra_passes += like.extra_passes();
        Ok(like)
    }

    fn operand(&mut self) -> Result<Expr> {
        if let Some(value) = self.literal()? {
            return self.with_unit(value);
        }
        if self.tokens.take(&Token::Minus) {
            self.signed(Function::Negate)
        } else if self.tokens.take(&Token::Plus) {
            self.signed(Function::Plus)
        } else if self.tokens.take(&Token::LParen) {
            let inner = self.expression()?;
            self.tokens.expect(&Token::RParen).map(|()| inner)
        } else if self.tokens.take(&Token::LBracket) {
            self.list_literal()
        } else if self.tokens.keyword(Keyword::NOT) {
            (self.above(Precedence::Not)).map(|operand| Condition::Not(operand).into())
        } else if self.tokens.keyword(Keyword::CASE) {
            self.case()
        } else if self.tokens.is_word(&["SELECT", "DISTINCT"]) {
            let cause = "subqueries and DISTINCT are not supported";
            Err(self.tokens.error("UnsupportedSqlStructure", cause))
        } else if !self.tokens.is_name() || self.tokens.is_word(&RESERVED) {
            Err(self
                .tokens
                .expected_as("ParseExpectedExpression", "an expression"))
        } else if self.tokens.word().is_some() && self.tokens.peek(1) == &Token::LParen {
            self.call()
        } else {
            self.column()
        }
    }

    fn with_unit(&mut self, value: Value<'static>) -> Result<Expr> {
        let is_number = matches!(value, Value::Int(_) | Value::Decimal(_) | Value::Float(_));

        let bytes = (self.has_units && is_number).then(|| self.tokens.choice(unit));
        let Some(bytes) = bytes.flatten() else {
            return Ok(Expr::Literal(value));
        };
        let factor = (Operator::Multiply, Expr::Literal(Value::Int(bytes)));
        Expr::Arithmetic(Box::new(Expr::Literal(value)), vec![factor]).folded()
    }

    fn signed(&mut self, sign: Function) -> Result<Expr> {
        Expr::Call(sign, vec![self.above(Precedence::Product)?]).folded()
    }

    fn literal(&mut self) -> Result<Option<Value<'static>>> {
        let timestamp = |text: &str| Timestamp::parse(text.trim()).map(Value::from);
        let (value, length) = match (self.tokens.peek(0), self.tokens.peek(1)) {
            (Token::Number(digits, false), _) => (Value::number(digits), 1),
            // The smallest integer has no positive counterpart.
            (Token::Minus, Token::Number(digits, false)) => {
                (Value::number(&format!("-{digits}")), 2)
            }
            (Token::SingleQuotedString(text), _) => (Some(text.clone().into()), 1),
            (Token::Word(word), _) if word.quote_style == Some('`') => {
                (timestamp(&word.value).or(Value::number(&word.value)), 1)
            }
            (_, Token::SingleQuotedString(text)) if self.tokens.is_word(&["TIMESTAMP", "DATE"]) => {
                (timestamp(text), 2)
            }
            _ => return Ok(self.tokens.choice(constant)),
        };
        for _ in 1..length {
            self.tokens.advance();
        }
        if value.is_none() {
            let wanted = "a valid timestamp or number (put an integer of over 28 digits in quotes)";
            return Err(self.tokens.expected_as("LexerInvalidLiteral", wanted));
        }
        self.tokens.advance();
        Ok(value)
    }

    fn list_literal(&mut self) -> Result<Expr> {
        let items = self.list(&Token::RBracket)?.into_iter();
        let values = items.map(|item| match item {
            Expr::Literal(value) => Ok(value),
            _ => {
                let cause = "a list in brackets holds only constants, except after IN";
                Err(self.tokens.error("UnsupportedSyntax", cause))
            }
        });
        Ok(Expr::Literal(Value::List(values.collect::<Result<_>>()?)))
    }

    fn case(&mut self) -> Result<Expr> {
        let simple = self.tokens.peek_keyword(0) != Keyword::WHEN;
        let mut case = Box::new(Case {
            operand: simple.then(|| self.expression()).transpose()?,
            branches: Vec::new(),
            otherwise: Expr::Literal(Value::Null),
        });
        self.tokens.expect_keyword(Keyword::WHEN)?;
        while case.branches.is_empty() || self.tokens.keyword(Keyword::WHEN) {
            let when = self.expression()?;
            self.tokens.expect_keyword(Keyword::THEN)?;
            case.branches.push((when, self.expression()?));
        }
        if self.tokens.keyword(Keyword::ELSE) {
            case.otherwise = self.expression()?;
        }
        self.tokens.expect_keyword(Keyword::END)?;
        Ok(Expr::Case(case))
    }
}

fn constant(word: &str) -> Option<Value<'static>> {
    Some(match word {
        "NULL" => Value::Null,
        "MISSING" => Value::Missing,
        "TRUE" => Value::Bool(true),
        "FALSE" => Value::Bool(false),
        _ => return None,
    })
}

fn comparison(token: &Token) -> Option<Comparison> {
    Some(match token {
        Token::Eq => Comparison::Equal,
        Token::Neq => Comparison::NotEqual,
        Token::Lt => Comparison::Less,
        Token::LtEq => Comparison::LessOrEqual,
        Token::Gt => Comparison::Greater,
        Token::GtEq => Comparison::GreaterOrEqual,
        _ => return None,
    })
}

fn arithmetic(token: &Token) -> Option<Operator> {
    Some(match token {
        Token::Plus => Operator::Add,
        Token::Minus => Operator::Subtract,
        Token::Mul => Operator::Multiply,
        Token::Div => Operator::Divide,
        Token::Mod => Operator::Remainder,
        _ => return None,
    })
}
