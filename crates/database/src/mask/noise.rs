//! Adds bounded noise to a number. The number keeps its sign and its decimal places, and stays within its type.

use std::fmt::Write;

use reeve_domain::backup::mask::rules::{Decimal, Noise};

use super::keyed::Key;

/// The number of significant digits that are read. Further digits are dropped, so that no product overflows.
const DIGITS_MAX: usize = 24;

/// The numbers that a type can hold.
#[derive(Clone, Copy, Debug)]
pub(super) enum Capacity {
    /// Whole numbers up to this magnitude.
    Whole(i64),
    /// `numeric(precision, scale)`.
    Fixed {
        precision: i32,
        scale: i32,
    },
    /// Numbers up to this magnitude, with any number of decimal places.
    Float(f64),
    Unlimited,
}

/// `units` × 10^-`scale`.
struct Number {
    units: i128,
    scale: i32,
}

impl Capacity {
    /// The type's number of decimal places, or `None` if that number is not fixed.
    pub(super) fn decimals(self) -> Option<i32> {
        match self {
            Capacity::Whole(_) => Some(0),
            Capacity::Fixed { scale, .. } => Some(scale.max(0)),
            Capacity::Float(_) | Capacity::Unlimited => None,
        }
    }

    /// Checks that the type can represent the noise's amount and bounds. The error gives the reason.
    pub(super) fn check(self, noise: &Noise) -> Result<(), &'static str> {
        let is_too_fine = |number: Decimal| self.decimals().is_some_and(|most| number.decimals() > most);
        let is_too_large = |number: Decimal| i128::from(number.0).abs() > self.largest(Decimal::SCALE);
        let mut bounds = noise.min.into_iter().chain(noise.max);
        if !noise.is_percent && is_too_fine(noise.amount) {
            Err("the noise has more decimals than that type allows")
        } else if bounds.any(|bound| is_too_fine(bound) || is_too_large(bound)) {
            Err("min or max is not a value of that type")
        } else {
            Ok(())
        }
    }

    /// The largest magnitude, in units of 10^-`at`.
    fn largest(self, at: i32) -> i128 {
        match self {
            Capacity::Whole(largest) => i128::from(largest).saturating_mul(power(at)),
            Capacity::Fixed { precision, scale } => power(precision - scale + at) - power(at - scale),
            Capacity::Float(largest) => (largest * 10f64.powi(at)) as i128,
            Capacity::Unlimited => i128::MAX,
        }
    }
}

/// Adds noise to `value` and appends the result to `out`. Returns `None` if `value` is not a number.
pub(super) fn write(
    key: &Key,
    noise: &Noise,
    capacity: Capacity,
    value: &str,
    subject: &str,
    out: &mut String,
) -> Option<()> {
    if matches!(value, "NaN" | "Infinity" | "-Infinity") {
        out.push_str(value);
        return Some(());
    }
    let Number { mut units, mut scale } = Number::parse(value)?;
    // PostgreSQL prints the float 37.0 as 37. Add decimal places, so that a noise of 0.5 can still change the value.
    if !noise.is_percent && scale >= 0 && noise.amount.decimals() > scale {
        units *= power(noise.amount.decimals() - scale);
        scale = noise.amount.decimals();
    }
    let min = noise.min.map(|min| (min, -rounded_down(Decimal(-min.0), scale)));
    let max = noise.max.map(|max| (max, rounded_down(max, scale)));
    let passed = min.filter(|(_, min)| units < *min);
    if let Some((bound, _)) = passed.or(max.filter(|(_, max)| units > *max)) {
        return write!(out, "{bound}").ok();
    }
    let reach = match noise.is_percent {
        true => units.abs() * i128::from(noise.amount.0) / i128::from(Decimal::whole(100).0),
        false => rounded_down(noise.amount, scale).min(power(36)),
    };
    let largest = capacity.largest(scale).max(units.abs());
    let (low, high) = match units.signum() {
        1 => (1, largest),
        -1 => (-largest, -1),
        _ => (0, 0),
    };
    // Narrow the range before picking a value. Clamping afterwards would make too many results equal to a bound.
    let low = low.max(units - reach).max(min.map_or(low, |(_, min)| min));
    let high = high.min(units + reach).min(max.map_or(high, |(_, max)| max));
    let units = low + key.step(subject, value, high.abs_diff(low) + 1) as i128;
    Number { units, scale }.write(value.contains(['e', 'E']), out)
}

impl Number {
    fn parse(text: &str) -> Option<Number> {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let magnitude = mantissa.strip_prefix('-').unwrap_or(mantissa);
        let (whole, fraction) = magnitude.split_once('.').unwrap_or((magnitude, ""));
        let digits = || whole.bytes().chain(fraction.bytes());
        if whole.is_empty() || !digits().all(|digit| digit.is_ascii_digit()) {
            return None;
        }
        let mut significant = digits().skip_while(|digit| *digit == b'0');
        let first = significant.by_ref().take(DIGITS_MAX);
        let units = first.fold(0, |units, digit| units * 10 + i128::from(digit - b'0'));
        let decimals = i32::try_from(fraction.len()).ok()? - i32::try_from(significant.count()).ok()?;
        Some(Number {
            units: if magnitude == mantissa { units } else { -units },
            scale: decimals - i32::from(exponent.parse::<i16>().ok()?),
        })
    }

    fn write(&self, with_exponent: bool, out: &mut String) -> Option<()> {
        let Number { units, scale } = *self;
        match usize::try_from(scale) {
            Ok(0) => write!(out, "{units}"),
            Ok(decimals) if !with_exponent => {
                let digits = units.unsigned_abs().to_string();
                let digits = "0".repeat((decimals + 1).saturating_sub(digits.len())) + &digits;
                let (whole, fraction) = digits.split_at(digits.len() - decimals);
                write!(out, "{}{whole}.{fraction}", if units < 0 { "-" } else { "" })
            }
            _ => write!(out, "{units}e{}", -scale),
        }
        .ok()
    }
}

/// Converts `number` to units of 10^-`scale`, rounding down.
fn rounded_down(number: Decimal, scale: i32) -> i128 {
    let scaled = i128::from(number.0).saturating_mul(power(scale - Decimal::SCALE));
    scaled.max(-i128::MAX).div_euclid(power(Decimal::SCALE - scale))
}

/// Ten to the power of `exponent`. A negative exponent gives 1, and an overflow saturates.
fn power(exponent: i32) -> i128 {
    10i128.saturating_pow(exponent.max(0).unsigned_abs())
}
