//! The fields of a CSV record, which are split only as far as the query reads them.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;

use super::dialect::Dialect;
use crate::select::reader::utf8;
use crate::select::rows::Record;
use crate::select::writer::{Label, RowWriter};
use crate::{Error, Name, Path, Query, Result, Row, Value};

/// The most columns that a header can name and a query can refer to.
const COLUMNS_MAX: usize = 65_536;

/// The place of each column of a query in the records.
#[derive(Debug)]
pub(crate) struct Schema {
    header: Option<Vec<String>>,
    /// Whether each name of the header equals an earlier one.
    repeated: Vec<bool>,
    columns: Vec<Column>,
}

#[derive(Clone, Copy, Debug)]
enum Column {
    Field(usize),
    Record,
}

impl Schema {
    pub(crate) fn new(query: &Query, header: Option<Vec<String>>) -> Result<Self> {
        let names = header.as_deref().unwrap_or_default();
        let exact = NameIndex::new(names, str::to_owned);
        let folded = NameIndex::new(names, |name| {
            name.chars().flat_map(char::to_lowercase).collect()
        });
        let repeated = names.iter().enumerate();
        let repeated = repeated
            .map(|(index, name)| exact.places(name)[0] != index)
            .collect();
        let columns = query.columns().iter().map(|path| match path.first() {
            Some(name) => {
                let places = if name.quoted { &exact } else { &folded }.places(&name.text);
                let found = name.find(places.iter().map(|&place| &*names[place]))?;
                position(name, found.map(|found| places[found]), header.as_deref())
                    .map(Column::Field)
            }
            None => Ok(Column::Record),
        });
        let columns = columns.collect::<Result<_>>()?;
        Ok(Self {
            header,
            repeated,
            columns,
        })
    }

    pub(super) fn header(&self) -> Option<&[String]> {
        self.header.as_deref()
    }

    /// Returns the name of a field in the result, unless the field goes by its position.
    fn name(&self, index: usize) -> Option<&str> {
        let name = self.header.as_ref()?.get(index)?;
        (!self.repeated[index]).then_some(name)
    }
}

/// The first two places of each name in a header, which are enough to detect an ambiguous name.
struct NameIndex {
    key: fn(&str) -> String,
    places: HashMap<String, Vec<usize>>,
}

impl NameIndex {
    fn new(names: &[String], key: fn(&str) -> String) -> Self {
        let mut places = HashMap::<String, Vec<usize>>::new();
        for (index, name) in names.iter().enumerate() {
            let known = places.entry(key(name)).or_default();
            if known.len() < 2 {
                known.push(index);
            }
        }
        Self { key, places }
    }

    fn places(&self, name: &str) -> &[usize] {
        self.places
            .get(&(self.key)(name))
            .map_or(&[], Vec::as_slice)
    }
}

/// Returns the field that `name` refers to. `named` is its place in the header, if it has one.
fn position(name: &Name, named: Option<usize>, header: Option<&[String]>) -> Result<usize> {
    let shown = |text: &str| format!("{:?}", text.chars().take(64).collect::<String>());
    match (named.or(name.position()), header) {
        (Some(index), _) if index < COLUMNS_MAX => Ok(index),
        (Some(_), _) => Err(Error::new(
            "InvalidColumnIndex",
            format!(
                "column {} is out of range; use _1 to _{COLUMNS_MAX}",
                name.text
            ),
        )),
        (None, None) => Err(Error::new(
            "MissingHeaders",
            format!(
                "column {} has no header to name it; set FileHeaderInfo to USE, or refer to \
                 columns as _1, _2 and so on",
                shown(&name.text),
            ),
        )),
        (None, Some(header)) => {
            let known: Vec<String> = header.iter().take(8).map(|name| shown(name)).collect();
            let message = format!(
                "column {} is not in the header, which starts with {}; check the name, \
                 FieldDelimiter and Comments",
                shown(&name.text),
                known.join(", "),
            );
            Err(Error::new("MissingHeaders", message))
        }
    }
}

/// The place of a field in a record, with its quotes.
#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    end: usize,
    quoted: bool,
    escaped: bool,
}

impl Dialect {
    /// Returns the field after `previous` in a record that the splitter has checked.
    #[inline]
    fn next_field(&self, record: &str, previous: Option<&Span>) -> Option<Span> {
        let start = previous.map_or(0, |span| span.end + self.field.len());
        let rest = record.as_bytes().get(start..)?;
        let quoted = self.quote.starts(rest);
        let (len, escaped) = if quoted {
            self.quoted_field(rest)?
        } else {
            (self.field.find(rest).unwrap_or(rest.len()), false)
        };
        Some(Span {
            start,
            end: start + len,
            quoted,
            escaped,
        })
    }

    /// Returns the number of fields in a record or a comment.
    pub(super) fn count_fields(&self, line: &[u8]) -> usize {
        self.spans(&String::from_utf8_lossy(line)).count()
    }

    /// Tells whether a line feed stands outside the quoted fields of a record.
    pub(super) fn has_bare_line_feed(&self, record: &str) -> bool {
        let mut spans = self.spans(record);
        spans.any(|span| !span.quoted && record[span.start..span.end].contains('\n'))
    }

    fn spans(&self, record: &str) -> impl Iterator<Item = Span> {
        let first = self.next_field(record, None);
        std::iter::successors(first, move |span| self.next_field(record, Some(span)))
    }
}

/// The buffers that the records of one reader share.
#[derive(Debug, Default)]
pub(super) struct Fields {
    spans: RefCell<Vec<Span>>,
    /// The decoder of RFC 4180 fields. Building it is slow, so it waits for the first escape.
    standard: RefCell<Option<Box<csv_core::Reader>>>,
}

impl Fields {
    /// Returns the names in a header.
    pub(super) fn names(&self, dialect: &Dialect, record: &str) -> Result<Vec<String>> {
        if dialect.spans(record).nth(COLUMNS_MAX).is_some() {
            let message = format!(
                "there are more than {COLUMNS_MAX} columns; check RecordDelimiter, or set \
                 FileHeaderInfo to IGNORE"
            );
            return Err(Error::new("OverMaxColumn", message));
        }
        let names = dialect
            .spans(record)
            .map(|span| self.text(dialect, record, span));
        names.map(|name| name.map(Cow::into_owned)).collect()
    }

    #[inline]
    fn text<'a>(&self, dialect: &Dialect, record: &'a str, span: Span) -> Result<Cow<'a, str>> {
        let field = &record[span.start..span.end];
        if span.escaped {
            let text = self.unescape(dialect, field.as_bytes());
            return Ok(Cow::Owned(utf8(&text)?.to_owned()));
        }
        let quote = if span.quoted { dialect.quote.len() } else { 0 };
        Ok(Cow::Borrowed(&field[quote..field.len() - quote]))
    }

    fn unescape(&self, dialect: &Dialect, field: &[u8]) -> Vec<u8> {
        if *dialect.quote == *b"\"" && dialect.escape == dialect.quote {
            let mut standard = self.standard.borrow_mut();
            let reader = standard.get_or_insert_with(|| Box::new(csv_core::Reader::new()));
            reader.reset();
            let mut text = vec![0; field.len()];
            let (_, _, written) = reader.read_field(field, &mut text);
            text.truncate(written);
            return text;
        }
        let mut text = Vec::with_capacity(field.len());
        let mut rest = &field[dialect.quote.len()..field.len() - dialect.quote.len()];
        while !rest.is_empty() {
            let kept = dialect.escape_pair(rest).unwrap_or(0..1);
            text.extend_from_slice(&rest[kept.clone()]);
            rest = &rest[kept.end..];
        }
        text
    }
}

/// A record without its delimiter.
pub(super) struct CsvRecord<'a> {
    dialect: &'a Dialect,
    schema: &'a Schema,
    fields: &'a Fields,
    text: &'a str,
}

impl<'a> CsvRecord<'a> {
    pub(super) fn new(
        dialect: &'a Dialect,
        schema: &'a Schema,
        fields: &'a mut Fields,
        text: &'a str,
    ) -> Self {
        fields.spans.get_mut().clear();
        Self {
            dialect,
            schema,
            fields,
            text,
        }
    }

    #[inline]
    fn span(&self, index: usize) -> Option<Span> {
        let mut spans = self.fields.spans.borrow_mut();
        while spans.len() <= index {
            let next = self.dialect.next_field(self.text, spans.last())?;
            spans.push(next);
        }
        Some(spans[index])
    }

    #[inline]
    fn value(&self, span: Span) -> Result<Value<'a>> {
        self.fields
            .text(self.dialect, self.text, span)
            .map(Value::String)
    }

    fn object(&self) -> Result<Value<'a>> {
        if self.span(COLUMNS_MAX).is_some() {
            let message = format!("there are more than {COLUMNS_MAX} columns; use SELECT *");
            return Err(Error::new("OverMaxColumn", message));
        }
        let fields = self
            .dialect
            .spans(self.text)
            .enumerate()
            .map(|(index, span)| {
                let name = self.schema.name(index);
                let name = name.map_or_else(|| format!("_{}", index + 1).into(), Cow::Borrowed);
                Ok((name, self.value(span)?))
            });
        fields.collect::<Result<_>>().map(Value::Object)
    }
}

impl Row for CsvRecord<'_> {
    #[inline]
    fn get(&self, column: usize, path: &Path) -> Result<Value<'_>> {
        match (self.schema.columns[column], path.steps.len()) {
            (Column::Field(index), 1) => self
                .span(index)
                .map_or(Ok(Value::Missing), |span| self.value(span)),
            (Column::Record, 0) => self.object(),
            // A field is a string, and a path into a string matches nothing.
            _ => Ok(Value::Missing),
        }
    }
}

impl Record for CsvRecord<'_> {
    fn write(&self, row: &mut RowWriter<'_>) -> Result<()> {
        for (index, span) in self.dialect.spans(self.text).enumerate() {
            let label = self
                .schema
                .name(index)
                .map_or(Label::Position(index), Label::Name);
            row.value(label, &self.value(span)?)?;
        }
        Ok(())
    }
}
