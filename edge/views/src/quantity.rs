//! Parses integers, durations and sizes. Each function returns `None` for text that is malformed, ambiguous
//! or too large for a `u64`. Broker settings and command-line flags share this notation.

use std::time::Duration;

/// Parses decimal digits, which single underscores may group: `10_000`.
pub fn integer(text: &str) -> Option<u64> {
    let is_digits = |group: &str| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_digit());
    text.split('_').all(is_digits).then(|| text.replace('_', "").parse().ok())?
}

/// Parses a duration such as `1h 30m` into a whole number of `unit`, which is also the unit of a bare number.
pub fn duration(text: &str, unit: Duration) -> Option<u64> {
    integer(text).or_else(|| {
        // `humantime` would read `5M` as five months, and `1 30s` as 130 seconds.
        let is_digit = |c: char| c.is_ascii_digit();
        let mut neighbors = text.split_whitespace().zip(text.split_whitespace().skip(1));
        if text.contains('M') || neighbors.any(|(a, b)| a.ends_with(is_digit) && b.starts_with(is_digit)) {
            return None;
        }
        let nanos = humantime::parse_duration(&text.replace('_', "")).ok()?.as_nanos();
        u64::try_from(nanos / unit.as_nanos()).ok().filter(|_| nanos.is_multiple_of(unit.as_nanos()))
    })
}

/// Parses a duration into milliseconds where no unit is implied, so only `0` may omit it.
pub fn explicit_millis(text: &str) -> Option<u64> {
    duration(text, Duration::from_millis(1)).filter(|millis| *millis == 0 || integer(text).is_none())
}

/// Parses a size such as `64MiB` or `1.5 GB` into bytes. `MB` and `M` are decimal; `MiB` and `Mi` are binary.
pub fn bytes(text: &str) -> Option<u64> {
    integer(text).or_else(|| size_with_unit(text, &parse_size::Config::new()))
}

/// Parses a size into whole MiB. Such settings are named `*_MB`, so `10MB` means the same as `10`.
pub fn mebibytes(text: &str) -> Option<u64> {
    integer(text).or_else(|| {
        let bytes = size_with_unit(text, &parse_size::Config::new().with_binary())?;
        bytes.is_multiple_of(1 << 20).then_some(bytes >> 20)
    })
}

/// Narrows what `parse_size` accepts: it would round `0.4B` to 0, and read `1 2k` as 12 kB and `1e` as 1 EB.
fn size_with_unit(text: &str, parser: &parse_size::Config) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic())?);
    let number = number.trim_end();
    let decimals_max = match unit.as_bytes()[0].to_ascii_lowercase() {
        b'b' => 0,
        b'k' | b'm' | b'g' | b't' | b'p' => 3,
        _ => return None,
    };
    let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
    integer(&format!("{whole}{decimals}")).filter(|_| decimals.len() <= decimals_max)?;
    parser.parse_size(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_exact_or_refused() {
        let millis = |text| duration(text, Duration::from_millis(1));
        for text in ["90000", "90_000", "90_000ms", "90s", "90 seconds", "1.5m", "1m30s", "1min 30s"] {
            assert_eq!(millis(text), Some(90_000), "{text}");
        }
        for text in ["5M", "1 30s", "1m30", "1.5", "1500us", "-1s", "s", "5MB", "1,5s", "999999999999d"] {
            assert_eq!(millis(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_distinguish_decimal_from_binary_units() {
        for (text, size) in [("2kB", 2000), ("2K", 2000), ("2Ki", 2048), ("1.5 kib", 1536), ("1_0B", 10)] {
            assert_eq!(bytes(text), Some(size), "{text}");
        }
        for text in ["0.4B", "1.5", "1 2k", "1e", "1i", "MB", "5ms", "1,5GB", "184467440737095516159B"] {
            assert_eq!(bytes(text), None, "{text}");
        }
        assert_eq!(["10MB", "1GiB", "512KiB"].map(mebibytes), [Some(10), Some(1024), None]);
    }
}
