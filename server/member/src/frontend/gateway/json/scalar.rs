//! The values of JSON tokens: strings, exact integers and base64.

use std::borrow::Cow;

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine, alphabet};

use super::scan::Scanner;

/// The digits of the largest `u64`.
const DIGITS_MAX: usize = 20;

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Returns the content of a string token, or `None` for another token or an unpaired surrogate.
pub(super) fn string(token: &str) -> Option<Cow<'_, str>> {
    let content = token.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') {
        serde_json::from_str::<String>(token).ok().map(Cow::Owned)
    } else {
        Some(Cow::Borrowed(content))
    }
}

/// Returns the bytes of a string token in base64: either alphabet, with or without padding and line breaks.
pub(super) fn bytes(token: &str) -> Option<Vec<u8>> {
    let text = string(token)?;
    STANDARD.decode(&*text).ok().or_else(|| {
        let text = text.replace(['\r', '\n'], "");
        STANDARD.decode(&text).or_else(|_| URL_SAFE.decode(&text)).ok()
    })
}

/// Returns the value of a number, bare or in a string, if it is an integer in the range of `T`. A fraction or
/// an exponent is evaluated exactly.
pub(super) fn integer<T: TryFrom<i128>>(token: &str) -> Option<T> {
    let text = string(token).unwrap_or(Cow::Borrowed(token));
    let mut scanner = Scanner::default();
    let is_number = text.starts_with(|first: char| first == '-' || first.is_ascii_digit())
        && scanner.push(text.as_bytes()) == Ok(None)
        && scanner.finish().is_ok();
    if !is_number {
        return None;
    }
    let unsigned = text.trim_start_matches('-');
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = [whole, fraction].concat();
    let significant = digits.trim_matches('0');
    if significant.is_empty() {
        return T::try_from(0).ok();
    }
    let trailing_zeros = digits.len() - digits.trim_end_matches('0').len();
    let shift = i128::from(exponent.parse::<i32>().ok()?) + trailing_zeros as i128 - fraction.len() as i128;
    // A negative shift leaves a fraction.
    let shift = u32::try_from(shift).ok()?;
    if significant.len() + shift as usize > DIGITS_MAX {
        return None;
    }
    let magnitude = significant.parse::<i128>().ok()? * 10_i128.pow(shift);
    T::try_from(if text.starts_with('-') { -magnitude } else { magnitude }).ok()
}
