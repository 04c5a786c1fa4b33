//! Replaces each element in an array's text form. The array may have any dimensions and bounds.

/// Appends the array to `out`, with its elements replaced. Returns `None` if the text is not an array, or if `replace`
/// returns `None` for an element.
pub(super) fn map(
    array: &str,
    out: &mut String,
    replace: impl Fn(&str, &mut String) -> Option<()>,
) -> Option<()> {
    let (bounds, elements) = array.split_at(array.find('{')?);
    if !bounds.bytes().all(|byte| b"[]:=-0123456789".contains(&byte)) {
        return None;
    }
    out.push_str(bounds);
    let (mut chars, mut element, mut replaced) = (elements.chars().peekable(), String::new(), String::new());
    while let Some(first) = chars.next() {
        element.clear();
        match first {
            '{' | '}' | ',' => {
                out.push(first);
                continue;
            }
            '"' => loop {
                match chars.next()? {
                    '"' => break,
                    '\\' => element.push(chars.next()?),
                    other => element.push(other),
                }
            },
            _ => {
                element.push(first);
                element.extend(std::iter::from_fn(|| chars.next_if(|c| !matches!(c, ',' | '}'))));
                if element == "NULL" {
                    out.push_str("NULL");
                    continue;
                }
            }
        }
        replaced.clear();
        replace(&element, &mut replaced)?;
        out.push('"');
        for c in replaced.chars() {
            out.extend(matches!(c, '"' | '\\').then_some('\\'));
            out.push(c);
        }
        out.push('"');
    }
    Some(())
}
