//! The `exif.*` fields.

use std::io;

use exif::{DateTime, Error, Exif, In, Tag, Value};
use time::{Date, Month};

use super::EXIF_LABEL;
use crate::extract::reader::{Reader, damaged};
use crate::extract::table::decode_bytes;
use crate::fields::{Extracted, FieldValue};

const TEXTS: [(&str, Tag); 7] = [
    ("exif.make", Tag::Make),
    ("exif.model", Tag::Model),
    ("exif.lens", Tag::LensModel),
    ("exif.software", Tag::Software),
    ("exif.artist", Tag::Artist),
    ("exif.copyright", Tag::Copyright),
    ("exif.description", Tag::ImageDescription),
];
const INTEGERS: [(&str, Tag); 2] = [
    ("exif.orientation", Tag::Orientation),
    ("exif.iso", Tag::PhotographicSensitivity),
];
const FRACTIONS: [(&str, Tag); 3] = [
    ("exif.exposure_time", Tag::ExposureTime),
    ("exif.f_number", Tag::FNumber),
    ("exif.focal_length", Tag::FocalLength),
];

/// Reads EXIF data, which has the structure of a TIFF file.
pub(super) fn describe(data: &[u8], found: &mut Extracted) -> io::Result<()> {
    let data = data.strip_prefix(EXIF_LABEL).unwrap_or(data);
    record(parser().read_raw(data.to_vec()), found)
}

pub(super) fn describe_heif(file: &mut Reader, found: &mut Extracted) -> io::Result<()> {
    record(parser().read_from_container(file.at(0)?), found)
}

fn parser() -> exif::Reader {
    let mut parser = exif::Reader::new();
    parser.continue_on_error(true);
    parser
}

fn record(parsed: Result<Exif, Error>, found: &mut Extracted) -> io::Result<()> {
    let invalid = |error: &Error| damaged(format!("its EXIF data is invalid: {error}"));
    let exif = match parsed {
        Ok(exif) => exif,
        Err(Error::NotFound(_)) => return Ok(()),
        // Cameras and editors often leave single entries invalid, so that alone is not damage.
        Err(Error::PartialResult(partial)) => match partial.into_inner() {
            (exif, errors) if exif.fields().len() == 0 => {
                return errors.first().map_or(Ok(()), |error| Err(invalid(error)));
            }
            (exif, _) => exif,
        },
        Err(error) => return Err(invalid(&error)),
    };
    for (name, tag) in TEXTS {
        found.set_text(name, &decode_bytes(text(&exif, tag).unwrap_or_default()));
    }
    for (name, tag) in INTEGERS {
        found.set_positive(name, integer(&exif, tag).unwrap_or(0));
    }
    let south = text(&exif, Tag::GPSLatitudeRef) == Some(b"S");
    let west = text(&exif, Tag::GPSLongitudeRef) == Some(b"W");
    let below_sea = integer(&exif, Tag::GPSAltitudeRef) == Some(1);
    let position = [
        ("exif.latitude", Tag::GPSLatitude, south),
        ("exif.longitude", Tag::GPSLongitude, west),
        ("exif.altitude", Tag::GPSAltitude, below_sea),
    ];
    let fractions = FRACTIONS.map(|(name, tag)| (name, tag, false));
    for (name, tag, negative) in fractions.into_iter().chain(position) {
        if let Some(number) = number(&exif, tag) {
            let number = if negative { -number.abs() } else { number };
            found.set(name, FieldValue::Float(number));
        }
    }
    let taken = time(&exif, Tag::DateTimeOriginal, Tag::OffsetTimeOriginal)
        .or_else(|| time(&exif, Tag::DateTimeDigitized, Tag::OffsetTimeDigitized));
    if let Some(seconds) = taken {
        found.set("exif.taken", FieldValue::Time(seconds * 1000));
    }
    Ok(())
}

fn value(exif: &Exif, tag: Tag) -> Option<&Value> {
    Some(&exif.get_field(tag, In::PRIMARY)?.value)
}

fn text(exif: &Exif, tag: Tag) -> Option<&[u8]> {
    match value(exif, tag)? {
        Value::Ascii(texts) => texts.first().map(Vec::as_slice),
        _ => None,
    }
}

fn integer(exif: &Exif, tag: Tag) -> Option<u32> {
    value(exif, tag)?.get_uint(0)
}

/// One fraction, or the sum of degrees, minutes and seconds.
fn number(exif: &Exif, tag: Tag) -> Option<f64> {
    sum(value(exif, tag)?)
}

/// Some cameras store signed fractions where the standard has unsigned ones.
fn sum(value: &Value) -> Option<f64> {
    let parts: Vec<f64> = match value {
        Value::Rational(parts) => parts.iter().map(|part| part.to_f64()).collect(),
        Value::SRational(parts) => parts.iter().map(|part| part.to_f64()).collect(),
        _ => return None,
    };
    let sign = parts.first()?.signum();
    let parts = parts.iter().zip([1.0, 60.0, 3600.0]);
    Some(sign * parts.map(|(part, unit)| part.abs() / unit).sum::<f64>())
}

/// Seconds since the Unix epoch. A time without a zone is taken as UTC.
fn time(exif: &Exif, tag: Tag, zone: Tag) -> Option<i64> {
    let mut local = DateTime::from_ascii(text(exif, tag)?).ok()?;
    let zone = text(exif, zone).and_then(|zone| local.parse_offset(zone).ok());
    let minutes_east = zone.and(local.offset).unwrap_or(0);
    let month = Month::try_from(local.month).ok()?;
    let date = Date::from_calendar_date(local.year.into(), month, local.day).ok()?;
    let time = date.with_hms(local.hour, local.minute, local.second).ok()?;
    Some(time.assume_utc().unix_timestamp() - i64::from(minutes_east) * 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn degrees_may_be_signed_fractions() {
        let signed = |degrees| Value::SRational(vec![(degrees, 1).into(), (60, 2).into()]);
        let unsigned = Value::Rational(vec![(60, 1).into(), (60, 2).into()]);
        let found = [
            unsigned,
            signed(60),
            signed(-60),
            Value::SRational(Vec::new()),
        ];
        let expected = [Some(60.5), Some(60.5), Some(-60.5), None];
        assert_eq!(found.each_ref().map(sum), expected);
    }
}
