//! Datetimes: compares the parser with another one.

use quiver_model::datetime::Timestamp;

/// Input: a text.
pub fn instants(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    let Some(Timestamp(micros)) = Timestamp::parse(text) else { return };
    assert_eq!(Timestamp::parse(&format!(" {text}")), Some(Timestamp(micros)), "spaces before it are skipped");
    // The first and the last datetime that can be written: with the largest offsets, and second 60.
    assert!((-62_167_305_540_000_000..=253_402_387_140_999_999).contains(&micros), "{micros} cannot be written");
    // Years before 0 have six digits and a sign, which only the other parser reads.
    if let Ok(instant) = jiff::Timestamp::from_microsecond(micros)
        && let written = instant.to_string()
        && !written.starts_with('-')
    {
        assert_eq!(Timestamp::parse(&written), Some(Timestamp(micros)), "{written}");
    }
    // The other parser reads second 60 as 59, and accepts brackets after the zone.
    if let Ok(instant) = text.parse::<jiff::Timestamp>()
        && !text.contains(":60")
    {
        let floor = instant.as_nanosecond().div_euclid(1_000);
        assert_eq!(i128::from(micros), floor, "{instant}");
    }
}
