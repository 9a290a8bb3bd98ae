//! The envelope of archived files and encrypted backups: zstd, and around it optionally age.
//!
//! `age -d | zstd -d` opens one without Kelson. It begins with a label in a skippable frame (RFC 8878), which
//! those programs ignore, so that a file under another one's name is noticed.

use std::fmt;
use std::io::{self, BufRead, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use bytes::Bytes;

use super::secret;

/// How an age file begins.
pub const AGE_MAGIC: &[u8] = b"age-encryption.org/";

/// The magic number of the label's frame.
const LABEL_MAGIC: [u8; 4] = 0x184d_2a5b_u32.to_le_bytes();

/// Most recipients. Each adds a key exchange to every file, and 100 bytes or, if it is post-quantum, 1.6 KB.
const RECIPIENTS_MAX: usize = 16;

/// Largest identity file, in bytes.
const IDENTITY_FILE_BYTES_MAX: u64 = 1024 * 1024;

/// zstd's default level.
const LEVEL: i32 = 3;

/// The level for a caller that is falling behind. It leaves out zstd's entropy coding.
const HURRIED_LEVEL: i32 = -4;

/// The level for content that hardly compresses, such as values that kube-apiserver has encrypted. It
/// searches only every 200th position for a match.
const SKIPPING_LEVEL: i32 = -200;

/// Number of chunks that [`level_for`] samples, and the most bytes that it takes of each.
const SAMPLED_CHUNKS: usize = 8;
const SAMPLE_BYTES_MAX: usize = 32 * 1024;

/// Bytes of content below which sampling would save little.
const SAMPLED_CONTENT_BYTES_MIN: usize = 1024 * 1024;

/// Base-2 logarithm of the most memory that a zstd frame may request: 128 MiB, as for the `zstd` program.
pub const ZSTD_WINDOW_LOG_MAX: u32 = 27;

/// The public keys to which files are encrypted. Without any, files are only compressed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recipients(Vec<String>);

impl Recipients {
    /// Parses keys that are separated by commas or line breaks, with comments as in age's files of
    /// recipients. The error never quotes one, because it may be a private key.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let lines = secret::bare(text).lines().filter(|line| !line.trim_start().starts_with('#'));
        let keys = lines.collect::<Vec<_>>().join("\n");
        let recipients =
            Self(super::list::with_commas(&keys).split(',').map(|key| key.trim().to_owned()).collect());
        if recipients.0.len() > RECIPIENTS_MAX {
            return Err(format!("there can be at most {RECIPIENTS_MAX} keys"));
        }
        recipients.encryptor().map(|_| recipients)
    }

    pub fn encrypts(&self) -> bool {
        !self.0.is_empty()
    }

    fn encryptor(&self) -> Result<Option<age::Encryptor>, String> {
        #[expect(deprecated, reason = "`age-keygen` writes X25519 keys by default")]
        let parse = |(number, key): (usize, &String)| match (
            key.parse::<age::x25519::Recipient>(),
            key.parse::<age::pq::Recipient>(),
        ) {
            (Ok(key), _) => Ok(Box::new(key) as Box<dyn age::Recipient>),
            (_, Ok(key)) => Ok(Box::new(key) as _),
            _ => Err(format!("key {number} is not a public key of age, as `age-keygen -y` prints it")),
        };
        let keys: Vec<_> = (1..).zip(&self.0).map(parse).collect::<Result<_, _>>()?;
        let encryptor =
            self.encrypts().then(|| age::Encryptor::with_recipients(keys.iter().map(|key| &**key)));
        encryptor.transpose().map_err(|error| format!("age refuses these keys: {error}"))
    }
}

/// Writes the content of an envelope. The result is incomplete until [`Packer::finish`].
pub struct Packer<W: Write>(zstd::Encoder<'static, Outer<W>>);

enum Outer<W: Write> {
    Plain(W),
    Encrypted(StreamWriter<W>),
}

impl<W: Write> Packer<W> {
    pub fn new(output: W, label: &str, recipients: &Recipients) -> io::Result<Self> {
        Self::at_level(output, label, recipients, LEVEL)
    }

    fn at_level(output: W, label: &str, recipients: &Recipients, level: i32) -> io::Result<Self> {
        let mut outer = match recipients.encryptor().map_err(io::Error::other)? {
            Some(encryptor) => Outer::Encrypted(encryptor.wrap_output(output)?),
            None => Outer::Plain(output),
        };
        outer.write_all(&label_frame(label))?;
        let mut encoder = zstd::Encoder::new(outer, level)?;
        encoder.include_checksum(true)?;
        Ok(Self(encoder))
    }

    pub fn finish(self) -> io::Result<W> {
        match self.0.finish()? {
            Outer::Plain(output) => Ok(output),
            Outer::Encrypted(writer) => writer.finish(),
        }
    }
}

impl<W: Write> Write for Packer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write> Write for Outer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain(output) => output.write(bytes),
            Self::Encrypted(writer) => writer.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the envelope of the concatenation of `chunks`. If the caller `is_behind`, a large one is
/// compressed faster and less.
pub fn pack(chunks: &[Bytes], label: &str, recipients: &Recipients, is_behind: bool) -> io::Result<Bytes> {
    let bytes: usize = chunks.iter().map(Bytes::len).sum();
    let level = match bytes {
        ..SAMPLED_CONTENT_BYTES_MIN => LEVEL,
        _ if is_behind => level_for(chunks)?.min(HURRIED_LEVEL),
        _ => level_for(chunks)?,
    };
    // Capacity that stays unused is never touched, while a buffer that grows is copied each time.
    let output = Vec::with_capacity(bytes + bytes / 64);
    let mut packer = Packer::at_level(output, label, recipients, level)?;
    chunks.iter().try_for_each(|chunk| packer.write_all(chunk))?;
    Ok(packer.finish()?.into_boxed_slice().into())
}

/// Returns [`LEVEL`] if that shrinks a sample of `chunks` by at least a fifth, and otherwise
/// [`SKIPPING_LEVEL`].
fn level_for(chunks: &[Bytes]) -> io::Result<i32> {
    let sampled = chunks.iter().step_by(chunks.len().div_ceil(SAMPLED_CHUNKS).max(1));
    let sample =
        sampled.map(|chunk| &chunk[..chunk.len().min(SAMPLE_BYTES_MAX)]).collect::<Vec<_>>().concat();
    let compresses = zstd::bulk::compress(&sample, LEVEL)?.len() <= sample.len() - sample.len() / 5;
    Ok(if compresses { LEVEL } else { SKIPPING_LEVEL })
}

fn label_frame(label: &str) -> Vec<u8> {
    [&LABEL_MAGIC, &(label.len() as u32).to_le_bytes(), label.as_bytes()].concat()
}

/// Why a file that may well be intact cannot be read.
pub const NO_MATCHING_KEY: &str = "no key of --identity decrypts it";

/// Parses a file of private keys. age's parser refuses the spaces that an editor or a paste leaves around a
/// line.
pub fn identity_file(contents: &[u8]) -> io::Result<age::IdentityFile<age::NoCallbacks>> {
    let lines: Vec<_> = contents.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).collect();
    age::IdentityFile::from_buffer(&lines.join(&b'\n')[..])
}

/// The private keys of `--identity`.
#[derive(Default)]
pub struct Identities(Vec<Box<dyn age::Identity + Send + Sync>>);

impl fmt::Debug for Identities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} identities", self.0.len())
    }
}

impl Identities {
    /// Reads a file as `age-keygen` writes it, if there is a `path`.
    pub fn load(path: Option<&Path>) -> Result<Self, String> {
        let Some(path) = path else {
            return Ok(Self::default());
        };
        let failed = |why: &dyn fmt::Display| secret::unusable("identity", path, &why.to_string());
        let file = identity_file(&secret::read("identity", path, IDENTITY_FILE_BYTES_MAX)?);
        let keys = file.map_err(|error| failed(&error))?.into_identities();
        match keys.map_err(|error| failed(&error))? {
            keys if keys.is_empty() => Err(failed(&"it has no key")),
            keys => Ok(Self(keys)),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the plaintext of the age file `input`. Reading it fails if the file was changed or truncated.
    pub fn decrypt<R: BufRead>(&self, input: R) -> io::Result<impl Read + use<R>> {
        if self.is_empty() {
            return Err(io::Error::other("it is encrypted; name a file with its private key in --identity"));
        }
        let keys = self.0.iter().map(|key| &**key as &dyn age::Identity);
        let decrypted = age::Decryptor::new_buffered(input).and_then(|decryptor| decryptor.decrypt(keys));
        decrypted.map_err(|error| match error {
            age::DecryptError::NoMatchingKeys => io::Error::other(NO_MATCHING_KEY),
            error => io::Error::other(format!("age cannot decrypt it: {error}")),
        })
    }
}

/// Returns the content of an envelope that must have `label`. Only reading it to its end verifies the
/// checksum. `identities` is given if it is encrypted.
pub fn open<'a>(
    input: impl BufRead + 'a,
    label: &str,
    identities: Option<&Identities>,
) -> io::Result<impl Read + 'a> {
    let mut input: Box<dyn Read + 'a> = match identities {
        Some(identities) => Box::new(identities.decrypt(input)?),
        None => Box::new(input),
    };
    let (expected, mut found) = (label_frame(label), Vec::new());
    input.by_ref().take(expected.len() as u64).read_to_end(&mut found)?;
    if found != expected {
        return Err(io::Error::other(match expected.starts_with(&found) {
            true => "it is truncated",
            false => "it is not the file that its name says",
        }));
    }
    let mut decoder = zstd::Decoder::new(input)?;
    decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
    Ok(decoder)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(file: &[u8], label: &str, identities: Option<&Identities>) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        open(file, label, identities)?.read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn no_truncation_or_flipped_bit_yields_other_content() {
        #[expect(deprecated, reason = "a short header keeps the test quick")]
        let key = age::x25519::Identity::generate();
        let recipients = Recipients::parse(&key.to_public().to_string()).unwrap();
        let identities = Identities(vec![Box::new(key)]);
        let content = b"some content, some content";
        for (recipients, identities) in [(Recipients::default(), None), (recipients, Some(&identities))] {
            let mut packer = Packer::new(Vec::new(), "name", &recipients).unwrap();
            packer.write_all(content).unwrap();
            let file = packer.finish().unwrap();
            assert_eq!(read(&file, "name", identities).unwrap(), content);
            assert!(read(&file, "mane", identities).is_err());
            for at in 0..file.len() {
                assert!(read(&file[..at], "name", identities).is_err(), "{at} bytes");
                let mut flipped = file.clone();
                flipped[at] ^= 1 << (at % 8);
                assert!(
                    read(&flipped, "name", identities).ok().is_none_or(|read| read == content),
                    "byte {at}"
                );
            }
        }
    }

    #[test]
    fn only_content_that_compresses_gets_the_slow_level_and_both_kinds_read_back() {
        use rand::{Rng, SeedableRng};
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        for (random_bytes, level, percent_max) in [(4096, SKIPPING_LEVEL, 101), (1024, LEVEL, 30)] {
            let chunk = |_| {
                let mut chunk = vec![0; 4096];
                random.fill_bytes(&mut chunk[..random_bytes]);
                Bytes::from(chunk)
            };
            let chunks: Vec<_> = (0..300).map(chunk).collect();
            assert_eq!(level_for(&chunks).unwrap(), level);
            let content = chunks.concat();
            for is_behind in [false, true] {
                let file = pack(&chunks, "name", &Recipients::default(), is_behind).unwrap();
                assert!(file.len() * 100 < content.len() * percent_max, "{} bytes", file.len());
                assert!(read(&file, "name", None).unwrap() == content);
            }
        }
    }

    #[test]
    fn comments_and_spaces_in_the_files_of_age_change_nothing() {
        use age::secrecy::ExposeSecret;
        let key = age::pq::Identity::generate();
        let public = key.to_public().to_string();
        let list = format!("\u{feff}# Ann, and her spare\r\n{public}\r\n  \r\n  # end\r\n");
        assert_eq!(Recipients::parse(&list), Recipients::parse(&public));
        assert!(Recipients::parse("# only a comment\n").is_err());
        let file = format!("# created: today\r\n   \r\n  {} \r\n", key.to_string().expose_secret());
        assert_eq!(identity_file(file.as_bytes()).unwrap().into_identities().unwrap().len(), 1);
    }

    #[test]
    fn a_private_key_in_place_of_a_recipient_is_not_quoted() {
        use age::secrecy::ExposeSecret;
        let key = age::pq::Identity::generate();
        assert!(Recipients::parse(&key.to_public().to_string()).unwrap().encrypts());
        let error = Recipients::parse(key.to_string().expose_secret()).unwrap_err();
        assert!(error.starts_with("key 1 is not") && !error.contains("SECRET"), "{error}");
    }
}
