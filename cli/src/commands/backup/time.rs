//! Parses the time of a restore as people type it, and refuses one that could mean two moments.

use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

const FORMS: &str = "use a time such as 2026-05-01T17:00:00Z, \"2026-05-01 17:00 Europe/Berlin\" or \"10m ago\", or a timestamp";
/// The longest text. A zone's name has fewer than 40 characters.
const TEXT_BYTES_MAX: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Time {
    /// Milliseconds since the Unix epoch, and the length of the last unit that was given, up to a second.
    Wall { ms: u64, precision_ms: u64 },
    /// A wall time that depends on when the command has run.
    Relative { ms: u64 },
    /// A timestamp of the cluster.
    Timestamp(u64),
}

pub(super) fn parse(text: &str, now: Timestamp) -> Result<Time, String> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(format!(
            "a time has at most {TEXT_BYTES_MAX} characters: {FORMS}"
        ));
    }
    // Text that is pasted from a document may have other spaces and minus signs.
    let text = text.replace('\u{2212}', "-");
    let words = Vec::from_iter(text.split_whitespace());
    match words[..] {
        [number] if is_number(number.trim_start_matches('@')) => {
            parse_number(number.trim_start_matches('@'))
        }
        [ref amount @ .., last] if last.eq_ignore_ascii_case("ago") => {
            let time = now.checked_sub(parse_duration(&amount.join(" "))?);
            Ok(Time::Relative {
                ms: unix_ms(time.unwrap_or(Timestamp::MIN))?,
            })
        }
        _ if humantime::parse_duration(words.join(" ").trim_start_matches('-')).is_ok() => {
            Err(format!(
                "a duration is not a time: write \"{} ago\"",
                words.join(" ").trim_start_matches('-')
            ))
        }
        _ => parse_civil(&words.join(" "), now),
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Tells the unit by the number of digits, which holds from 2001 to 2090.
fn parse_number(digits: &str) -> Result<Time, String> {
    match (digits.len(), digits.parse()) {
        (10, Ok(seconds @ 1..)) => Ok(Time::Wall {
            ms: seconds * 1000,
            precision_ms: 1000,
        }),
        (13, Ok(ms @ 1..)) => Ok(Time::Wall {
            ms,
            precision_ms: 1,
        }),
        (18, Ok(ts @ 1..)) => Ok(Time::Timestamp(ts)),
        (count, _) => Err(format!(
            "a number of {count} digits is ambiguous: a timestamp has 18, Unix milliseconds have 13 and Unix seconds 10"
        )),
    }
}

fn parse_duration(text: &str) -> Result<SignedDuration, String> {
    let mut units = text.split(|letter: char| !letter.is_alphabetic());
    if units.any(|unit| unit == "M" || unit.starts_with("month") || unit.starts_with('y')) {
        return Err(
            "months and years have different lengths: use days, or \"m\" for minutes".into(),
        );
    }
    let duration = humantime::parse_duration(text).map_err(|error| format!("{error}: {FORMS}"))?;
    Ok(duration.try_into().unwrap_or(SignedDuration::MAX))
}

/// Parses a date, a time of day and a zone.
fn parse_civil(text: &str, now: Timestamp) -> Result<Time, String> {
    let is_separator = |(position, letter): &(usize, char)| {
        *letter == ' ' || (*position == 10 && matches!(letter, 'T' | 't'))
    };
    let (date, rest) = match text.char_indices().find(is_separator) {
        Some((position, _)) => (&text[..position], &text[position + 1..]),
        None => (text, ""),
    };
    let days_ago = ["today", "yesterday"]
        .iter()
        .position(|day| date.eq_ignore_ascii_case(day));
    if days_ago.is_none() {
        parse_date(date)?;
    }
    let length = rest.find(|letter: char| !letter.is_ascii_digit() && !":.,".contains(letter));
    let (clock, zone) = rest.split_at(length.unwrap_or(rest.len()));
    if !clock.contains(':') {
        return Err("a date without hours and minutes is ambiguous: add the time of day and its zone, such as \"17:00 UTC\"".into());
    }
    let padding = if clock.find(':') == Some(1) { "0" } else { "" };
    let time = format!("{padding}{clock}")
        .parse()
        .map_err(|_| format!("{clock:?} is not a time of day: use HH:MM or HH:MM:SS"))?;
    let zone = parse_zone(zone.trim())?;
    let date = match days_ago {
        Some(0) => zone.to_datetime(now).date(),
        Some(_) => zone
            .to_datetime(now)
            .date()
            .yesterday()
            .unwrap_or(Date::MIN),
        None => parse_date(date)?,
    };
    let ms = unix_ms(resolve(date.to_datetime(time), &zone)?)?;
    Ok(match days_ago {
        Some(_) => Time::Relative { ms },
        None => Time::Wall {
            ms,
            precision_ms: if clock.contains(['.', ',']) { 1 } else { 1000 },
        },
    })
}

fn parse_date(text: &str) -> Result<Date, String> {
    let numbers = Vec::from_iter(text.split(['-', '/', '.']));
    match numbers[..] {
        [year, month, day] if numbers.iter().all(|one| is_number(one)) => match year.len() {
            4 => format!("{year}-{month:0>2}-{day:0>2}").parse().map_err(|_| format!("there is no date {text}")),
            _ => Err(format!("the order of day, month and year in {text} is ambiguous: write YYYY-MM-DD")),
        },
        _ if text.contains(':') => Err("a time without a date is ambiguous: put YYYY-MM-DD, \"today\" or \"yesterday\" before it".into()),
        _ => Err(FORMS.into()),
    }
}

/// Parses an offset, the name of a zone, or both as in RFC 9557, in which case the offset decides.
fn parse_zone(text: &str) -> Result<TimeZone, String> {
    let name = match text.split_once(['[', ' ']) {
        Some((offset, _)) if offset.starts_with(['+', '-']) || offset == "Z" => offset,
        _ => text.trim_start_matches('[').trim_end_matches(']'),
    };
    match name.to_ascii_uppercase().as_str() {
        "" => Err("a time without a zone is ambiguous: add UTC, an offset such as +02:00, or a zone such as Europe/Berlin".into()),
        "Z" | "UTC" | "GMT" => Ok(TimeZone::UTC),
        upper if matches!(upper.split(' ').next(), Some("AM" | "PM")) => Err("use the 24-hour clock".into()),
        _ if name.starts_with(['+', '-']) => parse_offset(name).map(TimeZone::fixed),
        _ if name.contains('/') => TimeZone::get(name).map_err(|_| {
            format!("this machine's time zone database has no {name:?}: check the name, or use an offset such as +02:00")
        }),
        _ => Err(format!(
            "the zone {name:?} is ambiguous, because abbreviations and their signs differ between places: use an \
             offset such as +02:00, or a zone such as Europe/Berlin"
        )),
    }
}

fn parse_offset(text: &str) -> Result<Offset, String> {
    let epoch = format!("1970-01-01T00:00{text}").parse::<Timestamp>().ok();
    let offset =
        epoch.and_then(|epoch| Offset::from_seconds(i32::try_from(-epoch.as_second()).ok()?).ok());
    offset.ok_or_else(|| format!("{text:?} is not an offset: use +HH:MM or -HH:MM"))
}

fn resolve(local: DateTime, zone: &TimeZone) -> Result<Timestamp, String> {
    let name = zone.iana_name().unwrap_or_default();
    match zone.to_ambiguous_timestamp(local).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset
            .to_timestamp(local)
            .map_err(|error| error.to_string()),
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "{local} is ambiguous, because it occurs twice in {name} when the clocks go back: write {local}{before} \
             for the first time, or {local}{after} for the second"
        )),
        AmbiguousOffset::Gap { .. } => Err(format!(
            "{local} does not exist in {name}, because the clocks skip it"
        )),
    }
}

fn unix_ms(time: Timestamp) -> Result<u64, String> {
    let ms = u64::try_from(time.as_millisecond())
        .ok()
        .filter(|ms| *ms > 0);
    ms.ok_or_else(|| "the time must be after 1970-01-01T00:00:00Z".into())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use yadkv_backup::repository::clock::utc;

    fn describe(text: &str) -> String {
        match parse(text, "2026-05-01T23:30:00Z".parse().unwrap()) {
            Ok(Time::Wall { ms, precision_ms }) => format!("{} within {precision_ms}", utc(ms)),
            Ok(Time::Relative { ms }) => format!("{} for now", utc(ms)),
            Ok(Time::Timestamp(ts)) => format!("timestamp {ts}"),
            Err(reason) => reason,
        }
    }

    #[test]
    fn the_usual_spellings_of_a_time_are_the_same_moment() {
        for text in [
            "2026-05-01T15:00:00Z",
            "2026-05-01t15:00:00z",
            "2026-05-01 15:00:00Z",
            " 2026-05-01\u{a0}15:00  utc\r\n",
            "2026/5/1 15:00 GMT",
            "2026-05-01T17:00:00+02:00",
            "2026-05-01 17:00:00 +0200",
            "2026-05-01 17:00:00 +0200 CEST",
            "2026-05-01 11:00 \u{2212}04",
            "2026-05-01 20:30 +05:30",
            "2026-05-01 17:00 Europe/Berlin",
            "2026-05-01 11:00 america/new_york",
            "2026-05-01T17:00[Europe/Berlin]",
            "2026-05-01T17:00:00+02:00[Europe/Berlin]",
            "1777647600",
            "@1777647600",
        ] {
            assert_eq!(
                describe(text),
                "2026-05-01T15:00:00.000Z within 1000",
                "{text}"
            );
        }
        for (text, expected) in [
            (
                "2026-05-01T15:00:00.25Z",
                "2026-05-01T15:00:00.250Z within 1",
            ),
            ("1777647600250", "2026-05-01T15:00:00.250Z within 1"),
            ("465999652454400007", "timestamp 465999652454400007"),
            ("10m ago", "2026-05-01T23:20:00.000Z for now"),
            ("1 hour 30 minutes ago", "2026-05-01T22:00:00.000Z for now"),
            ("2 days ago", "2026-04-29T23:30:00.000Z for now"),
            ("today 17:00 UTC", "2026-05-01T17:00:00.000Z for now"),
            (
                "Yesterday 17:00 Europe/Berlin",
                "2026-05-01T15:00:00.000Z for now",
            ),
        ] {
            assert_eq!(describe(text), expected, "{text}");
        }
    }

    #[test]
    fn an_ambiguous_or_impossible_time_is_refused_with_the_reason() {
        for (text, reason) in [
            ("2026-05-01 17:00:00", "without a zone is ambiguous"),
            ("2026-05-01", "without hours and minutes is ambiguous"),
            ("17:00 UTC", "without a date is ambiguous"),
            ("05/01/2026 17:00 UTC", "order of day, month and year"),
            ("2026-05-01 17:00 CST", "\"CST\" is ambiguous"),
            ("2026-05-01 17:00 UTC+2", "\"UTC+2\" is ambiguous"),
            ("2026-05-01 5:00 PM UTC", "24-hour clock"),
            ("2026-05-01 05:00 pm Europe/Berlin", "24-hour clock"),
            (
                "2026-10-25 02:30 Europe/Berlin",
                "2026-10-25T02:30:00+02 for the first time, or 2026-10-25T02:30:00+01",
            ),
            (
                "2026-03-29 02:30 Europe/Berlin",
                "does not exist in Europe/Berlin",
            ),
            ("2026-05-01 17:00 Europe/Berln", "has no \"Europe/Berln\""),
            ("2026-02-30 17:00 UTC", "there is no date"),
            ("2026-05-01 25:00 UTC", "not a time of day"),
            ("20260501170000", "14 digits is ambiguous"),
            ("10m", "write \"10m ago\""),
            ("-10m", "write \"10m ago\""),
            ("10M ago", "different lengths"),
            ("99999999 days ago", "after 1970"),
            ("1960-01-01 00:00 UTC", "after 1970"),
            ("", "use a time such as"),
        ] {
            assert!(
                describe(text).contains(reason),
                "{text}: {}",
                describe(text)
            );
        }
    }

    proptest! {
        #[test]
        fn a_printed_time_is_read_back_with_any_offset(ms in 1..4_000_000_000_000_i64, minutes in -720..=840_i32) {
            let (time, offset) = (Timestamp::from_millisecond(ms).unwrap(), Offset::from_seconds(minutes * 60).unwrap());
            let parsed = parse(&format!("{:.3}", time.display_with_offset(offset)), time);
            prop_assert_eq!(parsed, Ok(Time::Wall { ms: ms as u64, precision_ms: 1 }));
        }

        #[test]
        fn no_text_panics(text in "(20[0-9]{2}-0[1-9]-1[0-9]|today|\\PC{0,10})[ Té]?[0-9:.]{0,9}[-+ \\[Z]?\\PC{0,6}( ago)?") {
            prop_assert!(!describe(&text).is_empty());
        }
    }
}
