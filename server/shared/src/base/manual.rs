//! The address of the manual. Messages name its pages by their paths, such as `docs/recovery.md`, and those
//! become URLs if the build was given the address in `KELSON_MANUAL_URL`.

/// The URL to which a path of the manual is appended. It ends in a slash, or is empty if the address is not
/// known. `build.rs` has checked that it needs no escaping in HTML.
pub(crate) const MANUAL_URL: &str = env!("KELSON_MANUAL_URL");

/// Returns `remedy` and its `link` as lines for a terminal. The link is left out if the remedy has it.
pub fn advice_lines(remedy: &str, link: Option<&str>) -> Vec<String> {
    advice_lines_at(MANUAL_URL, remedy, link)
}

fn advice_lines_at(manual_url: &str, remedy: &str, link: Option<&str>) -> Vec<String> {
    let link = link.filter(|link| !remedy.contains(link));
    let lines = std::iter::once(remedy.to_owned()).chain(link.map(|link| format!("See {link}")));
    lines.map(|line| line.replace(" docs/", &format!(" {manual_url}docs/"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_urls_if_the_address_is_known_and_no_page_is_named_twice() {
        let remedy = "Start it, or see docs/backup.md.";
        assert_eq!(
            advice_lines_at("https://example.com/v1/", remedy, Some("docs/recovery.md")),
            [
                "Start it, or see https://example.com/v1/docs/backup.md.",
                "See https://example.com/v1/docs/recovery.md"
            ]
        );
        assert_eq!(advice_lines_at("", remedy, Some("docs/backup.md")), [remedy]);
    }
}
