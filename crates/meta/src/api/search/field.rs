//! The fields that a search expression can name.

use enfilade_query::{Name, Path, Predicate, Row, Step, Timestamp, Value};

use super::InvalidExpression;
use crate::api::extracted::FieldValue;

/// The first parts of the names of extracted fields.
const EXTRACTED_GROUPS: [&str; 8] = [
    "file",
    "image",
    "exif",
    "video",
    "audio",
    "table",
    "external",
    "extraction",
];

/// The built-in extracted fields that are numbers.
const INTEGERS: &str = "image.width image.height exif.orientation exif.iso video.width \
                        video.height audio.sample_rate audio.channels table.rows";
const FLOATS: &str = "exif.exposure_time exif.f_number exif.focal_length exif.latitude \
                      exif.longitude exif.altitude video.duration video.frame_rate audio.duration";

/// The built-in extracted field that is a list.
const LIST: &str = "table.columns";

/// The other built-in extracted fields.
const OTHERS: &str = "file.type file.extension exif.make exif.model exif.lens exif.software \
                      exif.artist exif.copyright exif.description exif.taken video.codec \
                      audio.codec audio.title audio.artist audio.album extraction.error";

/// The longest part of a name that an error repeats, in characters.
const SHOWN_MAX: usize = 100;

/// A field of an object.
#[derive(Debug)]
pub(super) enum Field {
    Key,
    Size,
    Modified,
    Accessed,
    Etag,
    ContentType,
    Class,
    Location,
    Tag(Name),
    /// User metadata, by its name in lower case.
    Meta(String),
    /// An extracted field by its full name, and the index into it if it is a list.
    Extracted(String, Option<usize>),
}

impl Field {
    /// A value of its type, if that is always a number or a time.
    pub(super) fn sample(&self) -> Value<'static> {
        let is_in = |list: &str, name: &str| list.split(' ').any(|one| one == name);
        match self {
            Self::Size => Value::Int(1),
            Self::Modified | Self::Accessed => Timestamp::EPOCH.into(),
            Self::Extracted(name, None) if name == "exif.taken" => Timestamp::EPOCH.into(),
            Self::Extracted(name, None) if is_in(INTEGERS, name) => Value::Int(1),
            Self::Extracted(name, None) if is_in(FLOATS, name) => Value::Float(1.0),
            _ => Value::Missing,
        }
    }

    /// Resolves a path. Only the names of tags can be case-sensitive.
    pub(super) fn of(path: &Path) -> Result<Self, InvalidExpression> {
        let (steps, index) = match path.steps.split_last() {
            Some((Step::Index(index), steps)) => (steps, Some(*index)),
            _ => (&path.steps[..], None),
        };
        let names = steps.iter().map(|step| match step {
            Step::Name(name) => Some(name),
            _ => None,
        });
        let names: Vec<&Name> = names.collect::<Option<_>>().unwrap_or_default();
        let Some((first, rest)) = names.split_first() else {
            return Err(unknown(path));
        };
        Ok(match (first.text.to_lowercase().as_str(), rest, index) {
            ("key", [], None) => Self::Key,
            ("size", [], None) => Self::Size,
            ("modified", [], None) => Self::Modified,
            ("accessed", [], None) => Self::Accessed,
            ("etag", [], None) => Self::Etag,
            ("content_type", [], None) => Self::ContentType,
            ("class", [], None) => Self::Class,
            ("location", [], None) => Self::Location,
            ("tags", [name], None) => Self::Tag((*name).clone()),
            ("meta", [name], None) => Self::Meta(name.text.to_lowercase()),
            (group, [_, ..], _) if EXTRACTED_GROUPS.contains(&group) => {
                let parts: Vec<&str> = names.iter().map(|name| name.text.as_str()).collect();
                let name = parts.join(".").to_lowercase();
                check_extracted(path, group, &name, index)?;
                Self::Extracted(name, index)
            }
            _ => return Err(unknown(path)),
        })
    }
}

/// Refuses a name that no extractor sets. It would match nothing or, with `IS MISSING`, everything.
fn check_extracted(
    path: &Path,
    group: &str,
    name: &str,
    index: Option<usize>,
) -> Result<(), InvalidExpression> {
    let all = [INTEGERS, FLOATS, OTHERS, LIST].into_iter();
    let all = all.flat_map(|names| names.split(' '));
    let mut known: Vec<_> = all.filter(|one| one.starts_with(group)).collect();
    if group == "external" || name == LIST || (index.is_none() && known.contains(&name)) {
        return Ok(());
    }
    known.sort_unstable();
    Err(InvalidExpression(format!(
        "there is no field {}. The group {group} has {}",
        shown(path),
        known.join(", ")
    )))
}

pub(super) fn shown(text: &impl ToString) -> String {
    let shown: String = text.to_string().chars().take(SHOWN_MAX).collect();
    shown.replace(char::is_control, "?")
}

fn unknown(path: &Path) -> InvalidExpression {
    InvalidExpression(format!(
        "there is no field {}. The fields are key, size, modified, accessed, etag, content_type, \
         class, location, tags.NAME, meta.NAME, and GROUP.NAME for the groups {}. Put text in \
         single quotes, and a NAME with dots, spaces or hyphens in double quotes",
        shown(path),
        EXTRACTED_GROUPS.join(", ")
    ))
}

/// A row that has only the fields that are always numbers or times.
struct Sample<'a>(&'a [Field]);

impl Row for Sample<'_> {
    fn get(&self, column: usize, _: &Path) -> enfilade_query::Result<Value<'_>> {
        Ok(self.0.get(column).map_or(Value::Missing, Field::sample))
    }
}

/// Refuses mistakes such as `size > '1 GB'`, which would fail on every object and find nothing.
pub(super) fn check_types(
    predicate: &Predicate,
    fields: &[Field],
) -> Result<(), InvalidExpression> {
    let errors = predicate.errors(&Sample(fields));
    match errors.iter().find(|error| error.code() == "CastFailed") {
        Some(error) => Err(InvalidExpression(format!(
            "{error}. Write a size without quotes, as in 1000 or 1 GB, and a time as \
             '2026-01-31T12:00:00Z'"
        ))),
        None => Ok(()),
    }
}

/// An extracted value as expressions see it.
pub fn value_of(value: &FieldValue) -> Value<'_> {
    match value {
        FieldValue::Bool(value) => Value::Bool(*value),
        FieldValue::Integer(value) => Value::Int(*value),
        FieldValue::Float(value) => Value::Float(*value),
        FieldValue::Text(text) => Value::from(text.as_str()),
        FieldValue::Time(unix_ms) => {
            Timestamp::from_unix_millis(*unix_ms).map_or(Value::Missing, Value::Timestamp)
        }
        FieldValue::List(items) => {
            Value::List(items.iter().map(|item| item.as_str().into()).collect())
        }
    }
}
