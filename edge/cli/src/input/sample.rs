//! Generates sample records for `malachi produce`.

use bytes::Bytes;
use client::{Header, Record};

use super::batcher::now;

/// Builds sample record `n`, counting from 1.
pub(crate) fn record(n: u64, key: Option<&Bytes>) -> Record {
    let now = now();
    let value = format!("{{\"id\":{n},\"message\":\"record #{n}\",\"timestamp\":\"{}\"}}", iso_8601(now));
    let header = |name: &'static str, value: String| Header { name: name.into(), value: value.into() };
    Record {
        key: Some(key.map_or_else(|| format!("key-{n}").into(), Bytes::clone)),
        value: value.into(),
        timestamp: now,
        headers: vec![header("x-source", "malachi-cli".to_owned()), header("x-seq", n.to_string())],
    }
}

/// Formats Unix milliseconds as UTC, using Howard Hinnant's `civil_from_days` algorithm.
pub(crate) fn iso_8601(ms: u64) -> String {
    let days = ms / 86_400_000;
    let ms_of_day = ms % 86_400_000;
    // Years begin in March, so that the leap day ends them.
    let day = days + 719_468;
    let era = day / 146_097;
    let day_of_era = day % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let march_month = (5 * day_of_year + 2) / 153;
    let day_of_month = day_of_year - (153 * march_month + 2) / 5 + 1;
    let month = if march_month < 10 { march_month + 3 } else { march_month - 9 };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    let hours = ms_of_day / 3_600_000;
    let minutes = ms_of_day / 60_000 % 60;
    let seconds = ms_of_day / 1000 % 60;
    let millis = ms_of_day % 1000;
    format!("{year:04}-{month:02}-{day_of_month:02}T{hours:02}:{minutes:02}:{seconds:02}.{millis:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_follow_the_gregorian_calendar() {
        for (ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_700_000_000_001, "2023-11-14T22:13:20.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(iso_8601(ms), text);
        }
    }

    #[test]
    fn sample_contains_its_number() {
        let sample = record(3, None);
        assert_eq!(sample.key.as_deref(), Some(&b"key-3"[..]));
        assert!(sample.value.starts_with(br##"{"id":3,"message":"record #3","timestamp":"20"##));
        assert_eq!(sample.headers[1].value, "3");
        assert_eq!(record(1, Some(&Bytes::from_static(b"k"))).key.as_deref(), Some(&b"k"[..]));
    }
}
