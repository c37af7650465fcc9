//! Formatting of timestamps in responses.

use std::time::SystemTime;

use jiff::Timestamp;

/// UTC, with all microseconds: `2026-01-31T12:00:00.5Z`. `None`: out of the calendar's range.
pub fn with_zone(at: quiver_model::datetime::Timestamp) -> Option<String> {
    Some(Timestamp::from_microsecond(at.0).ok()?.to_string())
}

/// UTC, in whole seconds, without a zone: `2026-01-31T12:00:00`. `None`: out of the calendar's range.
pub fn without_zone(at: SystemTime) -> Option<String> {
    let text = Timestamp::try_from(at).ok()?.to_string();
    text.split(['.', 'Z']).next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn times_have_no_zone_and_no_fraction() {
        let at = SystemTime::UNIX_EPOCH + Duration::from_millis(86_400_500);
        assert_eq!(without_zone(at).unwrap(), "1970-01-02T00:00:00");
        assert_eq!(without_zone(SystemTime::UNIX_EPOCH).unwrap(), "1970-01-01T00:00:00");
    }

    #[test]
    fn a_time_with_a_zone_is_read_as_it_was() {
        use quiver_model::datetime::Timestamp;
        for micros in [0, 86_400_500_000, 1_800_000_000_000_001] {
            let text = with_zone(Timestamp(micros)).unwrap();
            assert_eq!(Timestamp::parse(&text), Some(Timestamp(micros)), "{text}");
        }
        assert_eq!(with_zone(Timestamp(i64::MAX)), None);
    }
}
