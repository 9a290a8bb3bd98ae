//! [`Name`]: the subject or issuer of a certificate, with each attribute decoded by its ASN.1 string type.
//!
//! The same bytes spell different names in different types, so a name is never compared before it is decoded.
//! Source: `parseName` and `parseASN1String` in Go's `crypto/x509`, which also decide what is malformed.
//!
//! Of several common names the last one counts, as a user name and for `allowed-cn`.

use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::oid_registry::{OID_X509_COMMON_NAME, Oid};
use x509_parser::x509::X509Name;

use super::certificate::{name_of, parse};
use super::refusal::Refusal;

/// The characters of a PrintableString besides letters and digits. X.680 lacks the last two, which Go allows.
const PRINTABLE_SIGNS: &[u8] = b" '()+,-./:=?*&";

/// The attributes of a distinguished name, in order. Names that differ only in their string types are equal.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Name(Vec<(Oid<'static>, String)>);

impl Name {
    /// Decodes `name`. It is refused if any attribute is no string, or is not valid in its type.
    pub(super) fn of(name: &X509Name<'_>) -> Result<Self, Refusal> {
        let attributes = name.iter_attributes().map(|attribute| {
            let (kind, value) = (attribute.attr_type(), attribute.attr_value());
            let text = decode(value).ok_or_else(|| {
                Refusal::unreadable(format!(
                    "the {} of a name is malformed, or has an unsupported string type (ASN.1 tag {})",
                    name_of(kind),
                    value.tag().0
                ))
            })?;
            Ok((kind.to_owned(), text))
        });
        attributes.collect::<Result<_, _>>().map(Self)
    }

    /// The last common name, as in Go; empty if there is none.
    pub(super) fn common_name(&self) -> &str {
        let last = self.0.iter().rfind(|(kind, _)| *kind == OID_X509_COMMON_NAME);
        last.map_or("", |(_, text)| text)
    }
}

/// Returns the common name of a certificate in DER; empty if it has none or is malformed.
pub fn common_name_in(certificate: &[u8]) -> String {
    let subject = parse(certificate).and_then(|certificate| Name::of(certificate.subject()));
    subject.map_or_else(|_| String::new(), |subject| subject.common_name().to_owned())
}

fn decode(value: &Any<'_>) -> Option<String> {
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    let bytes = value.data;
    // Latin-1 is the first 256 code points, and ASCII is a part of it.
    let latin_1 = |is_allowed: fn(&u8) -> bool| {
        let characters = bytes.iter().map(|byte| is_allowed(byte).then_some(char::from(*byte)));
        characters.collect()
    };
    match value.tag() {
        Tag::Utf8String => str::from_utf8(bytes).ok().map(str::to_owned),
        Tag::PrintableString => {
            latin_1(|byte| byte.is_ascii_alphanumeric() || PRINTABLE_SIGNS.contains(byte))
        }
        Tag::Ia5String => latin_1(u8::is_ascii),
        Tag::NumericString => latin_1(|byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::T61String => latin_1(|_| true),
        Tag::BmpString => ucs_2(bytes),
        _ => None,
    }
}

/// Decodes big-endian UCS-2 with an optional terminator. Surrogates and noncharacters are malformed.
fn ucs_2(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.as_chunks::<2>() else {
        return None;
    };
    let units = units.strip_suffix(&[[0, 0]]).unwrap_or(units);
    let character = |unit: &[u8; 2]| match u16::from_be_bytes(*unit) {
        0xfdd0..=0xfdef | 0xfffe.. => None,
        point => char::from_u32(point.into()),
    };
    units.iter().map(character).collect()
}

#[cfg(test)]
mod tests {
    use x509_parser::prelude::FromDer;

    use super::*;

    #[test]
    fn a_string_is_read_by_its_type() {
        let cases: [(u8, &[u8], Option<&str>); 19] = [
            (12, "jos\u{e9}".as_bytes(), Some("jos\u{e9}")),
            (12, b"jos\xe9", None),
            (18, b"1 2", Some("1 2")),
            (18, b"root", None),
            (19, b"*.a&b", Some("*.a&b")),
            (19, b"a_b", None),
            (20, b"jos\xe9", Some("jos\u{e9}")),
            (20, "\u{e9}".as_bytes(), Some("\u{c3}\u{a9}")),
            (22, b"a_b@c", Some("a_b@c")),
            (22, "\u{e9}".as_bytes(), None),
            (30, b"root", Some("\u{726f}\u{6f74}")),
            (30, b"\0a\0\0", Some("a")),
            (30, b"\0a\0", None),
            (30, b"\xd8\x3d\xde\x00", None),
            (30, b"\xff\xfe", None),
            // A UniversalString, an OCTET STRING, and the tag of UTF8String as context-specific and as
            // constructed.
            (28, b"root", None),
            (4, b"root", None),
            (0x8c, b"root", None),
            (0x2c, b"root", None),
        ];
        for (tag, bytes, expected) in cases {
            let der = [&[tag, bytes.len() as u8], bytes].concat();
            let (_, value) = Any::from_der(&der).unwrap();
            assert_eq!(decode(&value).as_deref(), expected, "{der:?}");
        }
    }
}
