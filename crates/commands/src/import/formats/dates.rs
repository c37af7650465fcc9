//! Dates as people spell them, in the form that the server's filters read.

use jiff::civil::{Date, Time};

use crate::import::flags::DateOrder;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
/// Years of two digits from this one on are in the 20th century, as in POSIX.
const FIRST_OLD_YEAR: i16 = 69;

/// `2024-02-29`, or `2024-02-29T12:30:00` with its zone. `order` counts where both day and month are numbers before
/// the year.
pub(super) fn parse(cell: &str, order: DateOrder) -> Option<String> {
    let Some(colon) = cell.find(':') else { return date(cell, order).map(|date| date.to_string()) };
    let (day, clock) = cell.split_at(cell[..colon].rfind([' ', 'T'])?);
    Some(format!("{}T{}", date(day, order)?, time(&clock[1..])?))
}

fn date(text: &str, order: DateOrder) -> Option<Date> {
    let text = text.to_lowercase();
    let is_weekday =
        |part: &str| ["mon", "tue", "wed", "thu", "fri", "sat", "sun"].iter().any(|day| part.starts_with(day));
    let parts: Vec<_> =
        text.split(['-', '/', '.', ',', ' ']).filter(|part| !part.is_empty() && !is_weekday(part)).collect();
    let named = |part: &str| {
        let at = MONTHS.iter().position(|month| part.len() >= 3 && month.starts_with(part))?;
        i8::try_from(at + 1).ok()
    };
    let small = |part: &str| {
        let digits = ["st", "nd", "rd", "th"].iter().find_map(|end| part.strip_suffix(end)).unwrap_or(part);
        digits.parse::<i8>().ok().filter(|_| digits.len() <= 2)
    };
    let (year, month, day) = match parts[..] {
        [year, month, day] if year.len() == 4 && named(year).is_none() && small(year).is_none() => {
            (year, named(month).or(small(month))?, day)
        }
        [day, month, year] | [month, day, year] if named(month).is_some() => (year, named(month)?, day),
        // `1.2.10` is a version, and `1 2 2024` three numbers.
        [day, month, year] if text.contains('.') && (year.len() == 4 || day.len() + month.len() == 4) => {
            (year, small(month)?, day)
        }
        _ if !text.contains(['/', '-']) => return None,
        [day, month, year] if order == DateOrder::DayFirst => (year, small(month)?, day),
        [month, day, year] => (year, small(month)?, day),
        _ => return None,
    };
    let year = match (year.len(), year.parse::<i16>().ok()?) {
        (4, year) => year,
        (2, year) => year + if year < FIRST_OLD_YEAR { 2000 } else { 1900 },
        _ => return None,
    };
    Date::new(year, month, small(day)?).ok()
}

fn time(text: &str) -> Option<String> {
    let (clock, rest) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != ':' && c != '.').unwrap_or(text.len()));
    let (hour, minutes) = clock.split_once(':')?;
    let (hour, rest): (u8, _) = (hour.parse().ok()?, rest.trim().to_uppercase());
    let (hour, zone) = match rest.as_str() {
        "AM" if hour <= 12 => (hour % 12, ""),
        "PM" if hour <= 12 => (hour % 12 + 12, ""),
        "" => (hour, ""),
        "Z" | "UTC" | "GMT" | "+00:00" | "+0000" => (hour, "Z"),
        offset => {
            let digits = offset.strip_prefix(['+', '-'])?.replace(':', "");
            (matches!(digits.len(), 2 | 4) && digits.parse::<u16>().is_ok()).then_some((hour, offset))?
        }
    };
    Some(format!("{}{zone}", format!("{hour:02}:{minutes}").parse::<Time>().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_a_day_agree() {
        let spellings =
            "2024-06-03|2024/6/3|3.6.2024|03.06.24|3/6/24|3 Jun 2024|03-Jun-24|June 3, 2024|Mon, 3rd June 2024";
        for spelling in spellings.split('|') {
            assert_eq!(parse(spelling, DateOrder::DayFirst).as_deref(), Some("2024-06-03"), "{spelling}");
        }
    }

    #[test]
    fn times_keep_their_zones() {
        let check = |cell, want| assert_eq!(parse(cell, DateOrder::MonthFirst).as_deref(), Some(want));
        check("6/3/2024 12:05 AM", "2024-06-03T00:05:00");
        check("6/3/2024 1:05:09 pm", "2024-06-03T13:05:09");
        check("2024-06-03T13:05:09.5+02:00", "2024-06-03T13:05:09.5+02:00");
    }

    #[test]
    fn other_texts_are_no_dates() {
        for cell in ["1.2.10", "31/02/2024", "1 2 2024", "10.0.0.1", "12:30", "2024-06-03 25:00", "é:é", "555-12-3456"]
        {
            assert_eq!(parse(cell, DateOrder::DayFirst), None, "{cell}");
        }
    }
}
