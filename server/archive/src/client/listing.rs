//! Reads and repairs the XML pages of a listing, before `object_store` parses them.

use url::form_urlencoded;

/// The longest text that a store may ask to have sent back in a URL, in bytes. The library panics over a URL
/// of 64 KiB.
pub(crate) const CURSOR_BYTES_MAX: usize = 8 * 1024;

/// Checks the token or marker `next`, with which a listing continues. `sent` is the one that has asked for
/// the present page.
pub(crate) fn check_cursor(next: &str, sent: Option<&str>) -> Result<(), &'static str> {
    if sent == Some(next) {
        return Err("the store repeats a page of the listing");
    }
    if next.len() > CURSOR_BYTES_MAX {
        return Err("the token of the listing's next page is too long");
    }
    Ok(())
}

/// Returns the decoded value of the parameter `name` in `query`.
pub(crate) fn parameter(query: &str, name: &str) -> Option<String> {
    let (_, value) = form_urlencoded::parse(query.as_bytes()).find(|(known, _)| known == name)?;
    Some(value.into_owned())
}

/// Returns the text of each element called `name`, as it is escaped in `xml`.
pub(crate) fn elements<'x>(xml: &'x str, name: &str) -> impl Iterator<Item = &'x str> {
    let pieces: Vec<&str> = xml.split(&format!("<{name}")).skip(1).collect();
    // A longer name, such as `KeyCount` for `Key`, is another element. Attributes can follow the name.
    let own = pieces.into_iter().filter(|piece| piece.starts_with(['>', ' ']));
    own.filter_map(|piece| piece.split_once('>')?.1.split('<').next())
}

/// Returns the XML of a listing with `?` for each part of a name that `object_store` would refuse or drop: a
/// control character, an empty or relative segment, and white space at the end. No file of an archive has a
/// `?`. The names are in the elements called `element`.
pub(crate) fn with_usable_names(xml: &str, element: &str) -> String {
    let opening = format!("<{element}");
    let mut pieces = xml.split(&opening);
    let mut repaired = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        repaired.push_str(&opening);
        let is_this_element = piece.starts_with(['>', ' ']);
        let tag =
            piece.split_once('>').filter(|(attributes, _)| is_this_element && !attributes.ends_with('/'));
        let Some((attributes, piece)) = tag else {
            // The element has no content, or it is another one, such as `KeyCount` for `Key`.
            repaired.push_str(piece);
            continue;
        };
        let (key, rest) = piece.split_at(piece.find('<').unwrap_or(piece.len()));
        let key = without_controls(key);
        let segments =
            key.split('/').map(|segment| if ["", ".", ".."].contains(&segment) { "?" } else { segment });
        repaired.extend([attributes, ">"]);
        repaired.push_str(&segments.collect::<Vec<_>>().join("/"));
        if key.ends_with(char::is_whitespace) {
            repaired.push('?');
        }
        repaired.push_str(rest);
    }
    repaired
}

/// Replaces the control characters of XML text, also where they are references such as `&#x1;`.
fn without_controls(text: &str) -> String {
    let text = text.replace(char::is_control, "?");
    let mut pieces = text.split("&#");
    let mut cleaned = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_once(';').unwrap_or(("", piece));
        let code =
            number.strip_prefix('x').map_or_else(|| number.parse(), |hex| u32::from_str_radix(hex, 16));
        match code.ok().and_then(char::from_u32) {
            Some(character) if !character.is_control() => cleaned.push_str(&format!("&#{number};")),
            _ => cleaned.push('?'),
        }
        cleaned.push_str(rest);
    }
    cleaned
}
