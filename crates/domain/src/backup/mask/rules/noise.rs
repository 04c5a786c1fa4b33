//! Parses and prints the settings of the rule `noise`, such as `5`, `10%` or `10% min 40 max 300`.

use std::fmt;

use serde::{Deserialize, Serialize};

const FORM: &str = "noise takes an amount above 0, such as 5 or \"10%\" (at most 100%), and optionally min and max; \
                    each has at most 12 digits and 6 decimals";

/// How much the rule `noise` may change a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Noise {
    pub amount: Decimal,
    /// The amount is a percentage of the value.
    pub is_percent: bool,
    pub min: Option<Decimal>,
    pub max: Option<Decimal>,
}

/// An exact number, in millionths.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Decimal(pub i64);

impl Noise {
    pub(super) fn parse(text: &str) -> Result<Noise, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (amount, min, max) = match words[..] {
            [amount] => (amount, None, None),
            [amount, "min", min] => (amount, Some(min), None),
            [amount, "max", max] => (amount, None, Some(max)),
            [amount, "min", min, "max", max] => (amount, Some(min), Some(max)),
            _ => return Err(FORM.to_owned()),
        };
        let number = |text: &str| Decimal::parse(text).ok_or(FORM);
        let percent = amount.strip_suffix('%');
        let noise = Noise {
            amount: number(percent.unwrap_or(amount))?,
            is_percent: percent.is_some(),
            min: min.map(number).transpose()?,
            max: max.map(number).transpose()?,
        };
        if noise.amount <= Decimal(0) || (noise.is_percent && noise.amount > Decimal::whole(100)) {
            return Err(FORM.to_owned());
        }
        match noise.min.zip(noise.max) {
            Some((min, max)) if min > max => Err("min is above max".to_owned()),
            _ => Ok(noise),
        }
    }
}

impl fmt::Display for Noise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.amount, if self.is_percent { "%" } else { "" })?;
        self.min.iter().try_for_each(|min| write!(f, " min {min}"))?;
        self.max.iter().try_for_each(|max| write!(f, " max {max}"))
    }
}

impl Decimal {
    /// The number of decimal places in the stored integer.
    pub const SCALE: i32 = 6;
    const ONE: i64 = 1_000_000;

    pub const fn whole(number: i32) -> Decimal {
        Decimal(number as i64 * Decimal::ONE)
    }

    pub fn parse(text: &str) -> Option<Decimal> {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let digits = whole.trim_start_matches(['-', '+']);
        let fits = (1..=12).contains(&digits.len()) && fraction.len() <= 6;
        let millionths = format!("{whole}{fraction:0<6}").parse().ok();
        millionths.filter(|_| fits).map(Decimal)
    }

    /// How many decimal places are needed to print the number exactly.
    pub fn decimals(self) -> i32 {
        let zeros = (1..=6).take_while(|power| self.0 % 10i64.pow(*power) == 0);
        Decimal::SCALE - zeros.count() as i32
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let (whole, fraction) = ((self.0 / Decimal::ONE).abs(), (self.0 % Decimal::ONE).abs());
        let text = format!("{sign}{whole}.{fraction:06}");
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}
