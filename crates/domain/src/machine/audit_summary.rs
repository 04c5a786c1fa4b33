//! Joins many items into one line of bounded length for an audit record.

/// The maximum size of a line's items and separators, in bytes.
const BYTES_MAX: usize = 4_000;

/// Joins as many items as fit, and appends the number of omitted items.
pub(crate) fn summarize(parts: impl ExactSizeIterator<Item = String>) -> String {
    let all = parts.len();
    let mut summary = String::new();
    for (i, part) in parts.enumerate() {
        let parted = if i == 0 { "" } else { "; " };
        if summary.len() + parted.len() + part.len() > BYTES_MAX {
            summary.push_str(&format!("{parted}{} more", all - i));
            break;
        }
        summary.push_str(parted);
        summary.push_str(&part);
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary_of(all: usize, bytes: usize) -> String {
        summarize(vec!["x".repeat(bytes); all].into_iter())
    }

    #[test]
    fn items_that_do_not_fit_are_counted() {
        assert_eq!(summary_of(0, 5), "");
        assert_eq!(summary_of(3, 1), "x; x; x");
        assert_eq!(summary_of(1, BYTES_MAX).len(), BYTES_MAX);
        assert_eq!(summary_of(2, BYTES_MAX), format!("{}; 1 more", "x".repeat(BYTES_MAX)));
        assert_eq!(summary_of(3, BYTES_MAX + 1), "3 more");
        // 800 items fit: each takes 3 bytes, plus 2 for a separator.
        let summary = summary_of(900, 3);
        assert!(summary.ends_with("xxx; 100 more"), "{}", &summary[summary.len() - 20..]);
        assert_eq!(summary.matches("xxx").count(), 800);
    }
}
