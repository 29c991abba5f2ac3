//! The bounds of a column in a row group, where the file's statistics can be trusted.

use enfilade_query::Value;
use parquet::basic::ColumnOrder;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::statistics::{Statistics, ValueStatistics};

use super::scalar::{Physical, Scalar};

/// Values at or below, and at or above, every value of `chunk` except NULL and NaN, which satisfy
/// no comparison.
pub(super) fn bounds(
    chunk: &ColumnChunkMetaData,
    order: ColumnOrder,
) -> Option<(Value<'static>, Value<'static>)> {
    let statistics = chunk.statistics()?;
    let scalar = Scalar::of(chunk.column_descr());
    // Without a declared order, writers compared everything as signed, even bytes.
    let is_typed = match order {
        ColumnOrder::TYPE_DEFINED_ORDER(_) | ColumnOrder::IEEE_754_TOTAL_ORDER => {
            !statistics.is_min_max_deprecated()
        }
        ColumnOrder::UNDEFINED => false,
        _ => return None,
    };
    let is_ordered = is_typed && matches!(scalar, Scalar::Text | Scalar::Decimal(_));
    let (min, max) = match statistics {
        _ if matches!(scalar, Scalar::Time(_)) => return None,
        _ if scalar == Scalar::Unsigned && !is_typed => return None,
        Statistics::Boolean(values) => pair(values, |value| Physical::Bool(*value)),
        Statistics::Int32(values) => pair(values, |value| Physical::Int32(*value)),
        Statistics::Int64(values) => pair(values, |value| Physical::Int64(*value)),
        Statistics::Float(values) => pair(values, |value| Physical::Float(*value)),
        Statistics::Double(values) => pair(values, |value| Physical::Double(*value)),
        Statistics::ByteArray(values) if is_typed && scalar == Scalar::Text => {
            pair(values, |value| Physical::Bytes(value.data()))
        }
        Statistics::FixedLenByteArray(values) if is_ordered => {
            pair(values, |value| Physical::Bytes(value.data()))
        }
        _ => None,
    }?;
    Some((bound(scalar, min)?, bound(scalar, max)?))
}

fn pair<'a, T>(
    values: &'a ValueStatistics<T>,
    physical: impl Fn(&'a T) -> Physical<'a>,
) -> Option<(Physical<'a>, Physical<'a>)> {
    Some((physical(values.min_opt()?), physical(values.max_opt()?)))
}

fn bound(scalar: Scalar, physical: Physical<'_>) -> Option<Value<'static>> {
    match (scalar, scalar.value(physical).ok()?) {
        // If both bounds are exact at the column's scale, no value between them is rounded.
        (Scalar::Decimal(scale), Value::Decimal(exact)) if exact.scale() == scale => {
            Some(Value::Decimal(exact))
        }
        (Scalar::Decimal(_), _) => None,
        (_, Value::Float(number)) if number.is_nan() => None,
        (_, value) => Some(value.into_owned()),
    }
}
