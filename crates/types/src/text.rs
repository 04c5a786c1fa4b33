//! Cuts text to a length, and formats sizes.
//!
//! The state machine stores what [`clip`] and [`bytes_from_mib`] return, so their results must never change.

const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

/// The longest start of `text` that has at most `bytes_max` bytes, and ends with a whole character.
pub fn clip(text: &str, bytes_max: usize) -> String {
    text[..text.floor_char_boundary(bytes_max)].to_owned()
}

/// Formats a size in the largest unit in which the number is at least 1.
pub fn bytes(size: u64) -> String {
    in_unit_from(0, size)
}

/// Like [`bytes`], but never in a unit below MiB.
pub fn bytes_from_mib(size: u64) -> String {
    in_unit_from(2, size)
}

/// `smallest` is an index into [`UNITS`].
fn in_unit_from(smallest: usize, size: u64) -> String {
    let largest_filled = size.checked_ilog(1_024).unwrap_or(0) as usize;
    match largest_filled.clamp(smallest, UNITS.len() - 1) {
        0 => format!("{size} B"),
        unit => format!("{:.1} {}", size as f64 / (1_u64 << (10 * unit)) as f64, UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_never_cut_inside_a_character() {
        let clipped = [0, 1, 3, 4, 5, 99].map(|bytes_max| clip("aẫb", bytes_max));
        assert_eq!(clipped, ["", "a", "a", "aẫ", "aẫb", "aẫb"]);
    }

    #[test]
    fn a_size_is_shown_in_the_largest_unit_that_it_fills() {
        for (size, any, from_mib) in [
            (0, "0 B", "0.0 MiB"),
            (1_023, "1023 B", "0.0 MiB"),
            (1_536, "1.5 KiB", "0.0 MiB"),
            (512 << 10, "512.0 KiB", "0.5 MiB"),
            ((1 << 30) - 1, "1024.0 MiB", "1024.0 MiB"),
            (1 << 30, "1.0 GiB", "1.0 GiB"),
            (u64::MAX, "16777216.0 TiB", "16777216.0 TiB"),
        ] {
            assert_eq!([bytes(size), bytes_from_mib(size)], [any, from_mib]);
        }
    }
}
