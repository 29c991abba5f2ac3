//! The grammar of function calls.

use sqlparser::keywords::Keyword;
use sqlparser::tokenizer::Token;

use super::Parser;
use crate::sql::aggregate::Aggregate;
use crate::sql::error::{Error, Result, excerpt};
use crate::sql::expression::Expr;
use crate::sql::function::{Function, Type};
use crate::sql::path::Path;
use crate::sql::pattern;
use crate::sql::timestamp::{DatePart, Timestamp};
use crate::sql::value::Value;

const AGGREGATES_MAX: usize = 256;

impl Parser {
    /// Reads a name, `(`, the arguments and `)`.
    pub(super) fn call(&mut self) -> Result<Expr> {
        let name = self.tokens.name()?.text.to_ascii_uppercase();
        let name = name.as_str();
        self.tokens.advance();
        if let Some(state) = Aggregate::named(name) {
            return self.aggregate(name, state);
        }
        let call = match name {
            "CAST" => self.cast(),
            "INT" => self.conversion(name, Type::Int),
            "FLOAT" => self.conversion(name, Type::Float),
            "TO_TIMESTAMP" => self.conversion(name, Type::Timestamp),
            "CHAR_LENGTH" | "CHARACTER_LENGTH" => self.function(name, Function::Length, 1),
            "LOWER" => self.function(name, Function::Lower, 1),
            "UPPER" => self.function(name, Function::Upper, 1),
            "NULLIF" => self.function(name, Function::NullIf, 2),
            "TO_STRING" => self.function(name, Function::ToString, 2),
            "DATE_ADD" => self.date_function(name, Function::DateAdd),
            "DATE_DIFF" => self.date_function(name, Function::DateDiff),
            "DATE" => self.function(name, Function::Date, 1),
            "EXTRACT" => self.extract(),
            "SUBSTRING" => self.substring(),
            "TRIM" => self.trim(),
            "COALESCE" => self.coalesce(),
            "UTCNOW" => (self.arguments(name, 0)).map(|_| Expr::Literal(self.now.into())),
            _ => {
                let cause = format!("there is no function {}", excerpt(name));
                Err(self.tokens.error("UnsupportedFunction", &cause))
            }
        };
        call.and_then(Expr::folded)
    }

    fn arguments(&mut self, name: &str, count: usize) -> Result<Vec<Expr>> {
        let arguments = self.list(&Token::RParen)?;
        if arguments.len() != count {
            let found = arguments.len();
            let message = format!("{name} has {found} operands, but takes {count}");
            return Err(Error::new("EvaluatorInvalidArguments", message));
        }
        Ok(arguments)
    }

    fn function(&mut self, name: &str, function: Function, count: usize) -> Result<Expr> {
        let arguments = self.arguments(name, count)?;
        if let (Function::ToString, [_, Expr::Literal(Value::String(text))]) =
            (function, &arguments[..])
        {
            pattern::format(Timestamp::EPOCH, text)?;
        }
        Ok(Expr::Call(function, arguments))
    }

    fn conversion(&mut self, name: &str, target: Type) -> Result<Expr> {
        let operand = self.arguments(name, 1)?.remove(0);
        Ok(Expr::Cast(target, Box::new(operand)))
    }

    fn aggregate(&mut self, name: &str, mut state: Aggregate) -> Result<Expr> {
        if !self.aggregates_allowed {
            let cause =
                format!("{name} is allowed only in a select list, outside other aggregates");
            return Err(self.tokens.error("UnsupportedSqlOperation", &cause));
        }
        if self.aggregates.len() == AGGREGATES_MAX {
            let cause = format!("a statement may have at most {AGGREGATES_MAX} aggregates");
            return Err(self.tokens.error("UnsupportedSqlStructure", &cause));
        }
        self.aggregates_allowed = false;
        let argument = if name == "COUNT" && self.tokens.take(&Token::Mul) {
            self.tokens.expect(&Token::RParen)?;
            Expr::Literal(Value::Int(1))
        } else {
            self.arguments(name, 1)?.remove(0)
        };
        self.aggregates_allowed = true;
        self.last_name = None;
        if matches!(argument, Expr::Cast(Type::String, _)) {
            state.order_as_text();
        }
        self.aggregates.push((state, argument));
        Ok(Expr::Column(self.aggregates.len() - 1, Path::default()))
    }

    fn cast(&mut self) -> Result<Expr> {
        let operand = Box::new(self.expression()?);
        self.tokens.expect_keyword(Keyword::AS)?;
        let target = self.tokens.choice(|word| match word {
            "BOOL" | "BOOLEAN" => Some(Type::Bool),
            "INT" | "INTEGER" | "BIGINT" | "SMALLINT" => Some(Type::Int),
            "FLOAT" | "DOUBLE" | "REAL" => Some(Type::Float),
            "DECIMAL" | "NUMERIC" => Some(Type::Decimal(None)),
            "STRING" | "VARCHAR" | "CHAR" | "TEXT" => Some(Type::String),
            "TIMESTAMP" => Some(Type::Timestamp),
            _ => None,
        });
        let wanted = "BOOL, INT, FLOAT, DECIMAL, STRING or TIMESTAMP";
        let unknown = || self.tokens.expected_as("ParseExpectedTypeName", wanted);
        let mut target = target.ok_or_else(unknown)?;
        if matches!(target, Type::Decimal(_)) && self.tokens.take(&Token::LParen) {
            target = Type::Decimal(Some(self.decimal_size()?));
        }
        self.tokens.expect(&Token::RParen)?;
        Ok(Expr::Cast(target, operand))
    }

    fn decimal_size(&mut self) -> Result<(u32, u32)> {
        let precision: u32 = self.tokens.unsigned()?;
        let scale = match self.tokens.take(&Token::Comma) {
            true => self.tokens.unsigned()?,
            false => 0,
        };
        if !(1..=38).contains(&precision) || scale > precision.min(28) {
            let cause = "a DECIMAL has 1 to 38 digits, of which at most 28 follow the point";
            return Err(self.tokens.error("ParseInvalidTypeParam", cause));
        }
        self.tokens.expect(&Token::RParen)?;
        Ok((precision, scale))
    }

    fn coalesce(&mut self) -> Result<Expr> {
        match self.tokens.peek(0) {
            Token::RParen => Err(self.tokens.expected("an expression")),
            _ => self.list(&Token::RParen).map(Expr::Coalesce),
        }
    }

    fn date_part(&mut self, with_offset: bool) -> Result<DatePart> {
        let part = self.tokens.choice(|word| match word {
            "YEAR" => Some(DatePart::Year),
            "MONTH" => Some(DatePart::Month),
            "DAY" => Some(DatePart::Day),
            "HOUR" => Some(DatePart::Hour),
            "MINUTE" => Some(DatePart::Minute),
            "SECOND" => Some(DatePart::Second),
            "TIMEZONE_HOUR" if with_offset => Some(DatePart::OffsetHour),
            "TIMEZONE_MINUTE" if with_offset => Some(DatePart::OffsetMinute),
            _ => None,
        });
        let wanted = "a date part such as YEAR, MONTH, DAY, HOUR, MINUTE or SECOND";
        part.ok_or_else(|| self.tokens.expected_as("ParseExpectedDatePart", wanted))
    }

    fn date_function(&mut self, name: &str, function: fn(DatePart) -> Function) -> Result<Expr> {
        let unit = self.date_part(false)?;
        self.tokens.expect(&Token::Comma)?;
        self.function(&format!("{name}, after its date part,"), function(unit), 2)
    }

    fn extract(&mut self) -> Result<Expr> {
        let part = self.date_part(true)?;
        self.tokens.expect_keyword(Keyword::FROM)?;
        self.function("EXTRACT", Function::Extract(part), 1)
    }

    /// Reads `text FROM start FOR length` or `text, start, length`. The length is optional.
    fn substring(&mut self) -> Result<Expr> {
        let mut arguments = vec![self.expression()?];
        let keywords = self.tokens.keyword(Keyword::FROM);
        if !keywords {
            self.tokens.expect(&Token::Comma)?;
        }
        arguments.push(self.expression()?);
        let has_length = match keywords {
            true => self.tokens.keyword(Keyword::FOR),
            false => self.tokens.take(&Token::Comma),
        };
        arguments.push(match has_length {
            true => self.expression()?,
            false => Expr::Literal(Value::Int(i64::MAX)),
        });
        self.tokens.expect(&Token::RParen)?;
        Ok(Expr::Call(Function::Substring, arguments))
    }

    /// Reads `[[LEADING | TRAILING | BOTH] [characters] FROM] text`.
    fn trim(&mut self) -> Result<Expr> {
        let sides = self.tokens.choice(|word| match word {
            "LEADING" => Some((true, false)),
            "TRAILING" => Some((false, true)),
            "BOTH" => Some((true, true)),
            _ => None,
        });
        let (leading, trailing) = sides.unwrap_or((true, true));
        let mut arguments = Vec::new();
        if self.tokens.peek_keyword(0) != Keyword::FROM {
            arguments.push(self.expression()?);
        }
        if self.tokens.keyword(Keyword::FROM) {
            arguments.insert(0, self.expression()?);
        }
        if arguments.len() == 1 {
            arguments.push(Expr::Literal(" ".into()));
        }
        self.tokens.expect(&Token::RParen)?;
        Ok(Expr::Call(Function::Trim { leading, trailing }, arguments))
    }
}
