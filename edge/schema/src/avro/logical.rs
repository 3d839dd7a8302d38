//! Avro's logical types, as text. The specification says to ignore one that is unknown or on the wrong type.

use chrono::{DateTime, NaiveTime};
use num_bigint::{BigInt, Sign};
use serde_json::Value;
use uuid::Uuid;

use crate::reader::Reader;
use crate::{Result, invalid};

/// The conversion to digits takes quadratic time.
const DECIMAL_BYTES_MAX: usize = 1024;
/// A decimal with a larger scale is written with an exponent.
const PLAIN_SCALE_MAX: usize = 1000;

const MILLIS: i64 = 1_000;
const MICROS: i64 = 1_000_000;
const NANOS: i64 = 1_000_000_000;
const SECONDS_PER_DAY: i64 = 86_400;

/// The meaning of an `int` or `long`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Time {
    Date,
    OfDay { per_second: i64 },
    Utc { per_second: i64 },
    Local { per_second: i64 },
}

impl Time {
    pub(super) fn of(base: &str, schema: &Value) -> Option<Self> {
        Some(match (base, schema["logicalType"].as_str()?) {
            ("int", "date") => Self::Date,
            ("int", "time-millis") => Self::OfDay { per_second: MILLIS },
            ("long", "time-micros") => Self::OfDay { per_second: MICROS },
            ("long", "timestamp-millis") => Self::Utc { per_second: MILLIS },
            ("long", "timestamp-micros") => Self::Utc { per_second: MICROS },
            ("long", "timestamp-nanos") => Self::Utc { per_second: NANOS },
            ("long", "local-timestamp-millis") => Self::Local { per_second: MILLIS },
            ("long", "local-timestamp-micros") => Self::Local { per_second: MICROS },
            ("long", "local-timestamp-nanos") => Self::Local { per_second: NANOS },
            _ => return None,
        })
    }

    /// ISO 8601, or `None` outside the calendar. Applications use the largest number to mean "never".
    pub(super) fn format(self, number: i64) -> Option<String> {
        let nanos = |per_second: i64| (number.rem_euclid(per_second) * (NANOS / per_second)) as u32;
        let instant = |per_second| DateTime::from_timestamp(number.div_euclid(per_second), nanos(per_second));
        Some(match self {
            Self::Date => {
                DateTime::from_timestamp(number.checked_mul(SECONDS_PER_DAY)?, 0)?.date_naive().to_string()
            }
            Self::OfDay { per_second } => {
                let seconds = number.div_euclid(per_second).try_into().ok()?;
                NaiveTime::from_num_seconds_from_midnight_opt(seconds, nanos(per_second))?.to_string()
            }
            Self::Utc { per_second } => format!("{:?}Z", instant(per_second)?.naive_utc()),
            Self::Local { per_second } => format!("{:?}", instant(per_second)?.naive_utc()),
        })
    }
}

/// The meaning of `bytes` or `fixed`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Binary {
    Decimal { scale: i64 },
    BigDecimal,
    Uuid,
    Duration,
}

impl Binary {
    /// `size` is that of a `fixed`.
    pub(super) fn of(size: Option<u64>, schema: &Value) -> Option<Self> {
        match (schema["logicalType"].as_str()?, size) {
            ("decimal", _) => {
                Some(Self::Decimal { scale: schema.get("scale").map_or(Some(0), Value::as_i64)? })
            }
            ("big-decimal", None) => Some(Self::BigDecimal),
            ("uuid", Some(16)) => Some(Self::Uuid),
            ("duration", Some(12)) => Some(Self::Duration),
            _ => None,
        }
    }

    pub(super) fn format(self, bytes: &[u8]) -> Result<String> {
        let mut reader = Reader(bytes);
        match self {
            Self::Decimal { scale } => decimal(bytes, scale),
            Self::BigDecimal => {
                let unscaled = super::read_bytes(&mut reader)?;
                let scale = reader.zigzag()?;
                reader.finish()?;
                decimal(unscaled, scale)
            }
            Self::Uuid => Ok(Uuid::from_bytes(reader.array()?).to_string()),
            Self::Duration => {
                let months = u32::from_le_bytes(reader.array()?);
                let days = u32::from_le_bytes(reader.array()?);
                let millis = u32::from_le_bytes(reader.array()?);
                Ok(format!("P{months}M{days}DT{}.{:03}S", millis / 1000, millis % 1000))
            }
        }
    }
}

fn decimal(unscaled: &[u8], scale: i64) -> Result<String> {
    if unscaled.len() > DECIMAL_BYTES_MAX {
        return Err(invalid(format!("a decimal is longer than {DECIMAL_BYTES_MAX} bytes")));
    }
    let number = BigInt::from_signed_bytes_be(unscaled);
    Ok(match usize::try_from(scale) {
        Ok(0) => number.to_string(),
        Ok(scale @ ..=PLAIN_SCALE_MAX) => {
            let sign = if number.sign() == Sign::Minus { "-" } else { "" };
            let digits = format!("{:0width$}", number.magnitude(), width = scale + 1);
            let (whole, fraction) = digits.split_at(digits.len() - scale);
            format!("{sign}{whole}.{fraction}")
        }
        _ => format!("{number}e{}", -i128::from(scale)),
    })
}
