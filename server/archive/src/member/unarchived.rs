//! [`Unarchived`]: the directory in which a member that stops keeps the segments that it could not upload.
//!
//! Each such stop adds one file, a *batch*, which appears whole or not at all and is never changed. A segment
//! is kept as the archive would have it. If no recipient encrypts it, the member's own key does.
//! `docs/internals/formats.md` specifies the bytes, and `delivery.rs` uploads them. Every call blocks.

use std::fs;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};
use kelson_shared::data::backup_space::check_reserve;
use kelson_storage::disk::owner;
use kelson_storage::encoding::Keyring;
use kelson_storage::sys::crc32c::Crc32c;

use crate::name::File;

/// Most bytes of all batches. It is twice the queue, so that a full queue fits beside the batches that wait
/// for another archive.
const BYTES_MAX: u64 = 2 * super::QUEUE_BYTES as u64;

/// The least that a batch counts for, in bytes, which bounds their number.
const BLOCK_BYTES: u64 = 4096;

/// Most bytes that a record has besides its name and its content: its header, a key's id, a tag and the
/// checksum.
const RECORD_BYTES: usize = 9 + 8 + 16 + 4;

/// The name of the directory, inside `member`.
const DIRECTORY: &str = "unarchived";

/// What the names begin with that `kelson snapshot restore --replace` gives to a former `member`.
const SET_ASIDE: &str = "member.replaced";

const SUFFIX: &str = ".v1";

/// The batch that is being written.
const STAGED: &str = "new.tmp";

/// The segments that one stop has kept.
pub(super) struct Batch {
    pub path: PathBuf,
    /// The archive that they were meant for; `None` if that part is damaged.
    pub url: Option<String>,
    pub files: Vec<(File, Bytes)>,
    /// Whether `files` ends early, at a record that is corrupt or whose key the member no longer has.
    pub is_damaged: bool,
    /// Whether it belongs to the data from before a restore.
    pub is_set_aside: bool,
}

impl Batch {
    /// Deletes its file, and the directory with the last one. If a crash undoes that, the next start finds
    /// the segments in the archive.
    pub(super) fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            // It fails while other batches remain.
            _ => drop(self.path.parent().map(fs::remove_dir)),
        }
        Ok(())
    }
}

#[derive(Clone)]
pub(crate) struct Unarchived {
    data_dir: PathBuf,
    directory: PathBuf,
    keys: Keyring,
    bytes_max: u64,
}

impl Unarchived {
    pub(super) fn new(data_dir: &Path, keys: Keyring) -> Self {
        let directory = data_dir.join("member").join(DIRECTORY);
        Self { data_dir: data_dir.to_owned(), directory, keys, bytes_max: BYTES_MAX }
    }

    /// Returns the batches, and deletes one that a crash has left unfinished. They include those of a former
    /// `member` that a restore has set aside, because the last changes before a restore are often wanted
    /// later.
    pub(super) fn read(&self) -> io::Result<Vec<Batch>> {
        // Mostly there is none.
        let _ = fs::remove_file(self.directory.join(STAGED));
        let mut batches = self.read_directory(&self.directory)?;
        for entry in fs::read_dir(&self.data_dir)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(SET_ASIDE) {
                // Those files are the operator's, who may have made them unreadable or be deleting them.
                let former = self.read_directory(&entry.path().join(DIRECTORY)).unwrap_or_default();
                batches.extend(former.into_iter().map(|batch| Batch { is_set_aside: true, ..batch }));
            }
        }
        Ok(batches)
    }

    fn read_directory(&self, directory: &Path) -> io::Result<Vec<Batch>> {
        let read = |(_, path, _): (u32, PathBuf, u64)| {
            let mut bytes = Vec::new();
            // What precedes a sector that cannot be read is still of use.
            let result = fs::File::open(&path)?.take(self.bytes_max).read_to_end(&mut bytes);
            let batch = self.decode(path, bytes.into());
            Ok(Batch { is_damaged: batch.is_damaged || result.is_err(), ..batch })
        };
        batches_in(directory)?.into_iter().map(read).collect()
    }

    fn decode(&self, path: PathBuf, mut rest: Bytes) -> Batch {
        let (url, count) = match read_record(&mut rest) {
            Some((url, _, mut count)) => (Some(url), count.try_get_u32_le().ok()),
            None => (None, None),
        };
        let next = || {
            let (name, is_sealed, mut content) = read_record(&mut rest)?;
            let file = File::parse(&name, 0)?;
            if is_sealed {
                content = self.keys.open_segment(&name, file.content.first_index(), &content)?.into();
            }
            Some((file, content))
        };
        let files: Vec<_> = std::iter::from_fn(next).take(count.unwrap_or(0) as usize).collect();
        Batch { path, url, is_damaged: count != Some(files.len() as u32), is_set_aside: false, files }
    }

    /// Durably adds a batch with as many of the first `files` as the limit allows, and returns their number.
    /// `url` is the archive that they are meant for. It fails rather than take the space that the member
    /// needs.
    pub(super) fn write(&self, url: &str, files: &[(File, Bytes)]) -> io::Result<usize> {
        let batches = batches_in(&self.directory)?;
        let used: u64 = batches.iter().map(|(.., bytes)| BLOCK_BYTES.max(*bytes)).sum();
        let (mut bytes, mut count) = ((RECORD_BYTES + url.len()) as u64, 0);
        for (file, content) in files {
            let with_file = bytes + (RECORD_BYTES + file.name().len() + content.len()) as u64;
            if used + with_file > self.bytes_max {
                break;
            }
            (bytes, count) = (with_file, count + 1);
        }
        if count == 0 {
            return Err(io::Error::other(format!("they would take more than {} bytes", self.bytes_max)));
        }
        let member = &self.data_dir.join("member");
        check_reserve(member, std::slice::from_ref(member), bytes).map_err(io::Error::other)?;
        owner::prepare_directory(&self.directory);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let staged = self.directory.join(STAGED);
        if let Err(error) = self.write_file(&staged, url, &files[..count]) {
            // The first failure is the one to report.
            let _ = fs::remove_file(&staged);
            return Err(error);
        }
        let number = batches.last().map_or(1, |(number, ..)| number.saturating_add(1));
        fs::rename(staged, self.directory.join(format!("{number}{SUFFIX}")))?;
        fs::File::open(&self.directory)?.sync_all()?;
        fs::File::open(member)?.sync_all()?;
        Ok(count)
    }

    fn write_file(&self, path: &Path, url: &str, files: &[(File, Bytes)]) -> io::Result<()> {
        owner::prepare_file(path);
        let file = fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(path)?;
        let mut output = BufWriter::new(file);
        write_record(&mut output, url, false, &(files.len() as u32).to_le_bytes())?;
        for (file, content) in files {
            let name = file.name();
            let sealed = match file.is_encrypted {
                true => None,
                false => self.keys.seal_segment(&name, file.content.first_index(), content),
            };
            write_record(&mut output, &name, sealed.is_some(), sealed.as_deref().unwrap_or(content))?;
        }
        output.into_inner()?.sync_all()
    }
}

/// Returns the number, the path and the size of each batch in `directory`, oldest first.
fn batches_in(directory: &Path) -> io::Result<Vec<(u32, PathBuf, u64)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut batches = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        if let Some(number) = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse().ok()) {
            batches.push((number, entry.path(), entry.metadata()?.len()));
        }
    }
    batches.sort_unstable();
    Ok(batches)
}

fn write_record(output: &mut impl Write, name: &str, is_sealed: bool, content: &[u8]) -> io::Result<()> {
    let [name_bytes, content_bytes] = [name.len(), content.len()].map(|bytes| (bytes as u32).to_le_bytes());
    let mut checksum = Crc32c::default();
    for part in [&name_bytes[..], &content_bytes, &[u8::from(is_sealed)], name.as_bytes(), content] {
        checksum.update(part);
        output.write_all(part)?;
    }
    output.write_all(&checksum.value().to_le_bytes())
}

/// Takes a record from `rest`, and returns the arguments of [`write_record`]; `None` if it is corrupt.
fn read_record(rest: &mut Bytes) -> Option<(String, bool, Bytes)> {
    let record = rest.clone();
    let (name_bytes, content_bytes) = (rest.try_get_u32_le().ok()?, rest.try_get_u32_le().ok()?);
    let is_sealed = rest.try_get_u8().ok()? == 1;
    let mut take = |bytes: u32| (bytes as usize <= rest.len()).then(|| rest.split_to(bytes as usize));
    let (name, content) = (take(name_bytes)?, take(content_bytes)?);
    let mut checksum = Crc32c::default();
    checksum.update(&record[..record.len() - rest.len()]);
    if rest.try_get_u32_le().ok()? != checksum.value() {
        return None;
    }
    Some((String::from_utf8(name.to_vec()).ok()?, is_sealed, content))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::tests::segment;

    const URL: &str = "s3://bucket/cluster";

    fn directory(keys: Keyring) -> (tempfile::TempDir, Unarchived) {
        let scratch = tempfile::tempdir().expect("a directory");
        fs::create_dir(scratch.path().join("member")).expect("a directory");
        let unarchived = Unarchived::new(scratch.path(), keys);
        (scratch, unarchived)
    }

    fn files(numbers: std::ops::Range<u64>, content: &[u8]) -> Vec<(File, Bytes)> {
        numbers.map(|number| (segment(number), Bytes::copy_from_slice(content))).collect()
    }

    #[test]
    fn every_truncation_and_flipped_bit_is_noticed_and_spares_the_earlier_segments() {
        let (_scratch, unarchived) = directory(Keyring::default());
        let files = files(0..3, b"content");
        assert_eq!(unarchived.write(URL, &files).unwrap(), 3);
        let batch = unarchived.read().unwrap().remove(0);
        assert_eq!((batch.url.as_deref(), &batch.files, batch.is_damaged), (Some(URL), &files, false));
        let bytes = fs::read(&batch.path).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            for damaged in [flipped, bytes[..at].to_vec()] {
                let batch = unarchived.decode(PathBuf::new(), damaged.into());
                assert!(batch.is_damaged && files.starts_with(&batch.files), "byte {at}");
                assert!(at < bytes.len() - 20 || batch.files.len() == 2, "byte {at}");
            }
        }
    }

    #[test]
    fn the_members_key_encrypts_only_what_no_recipient_does() {
        let (scratch, unarchived) = directory(Keyring::new(&[[1; 32]], true));
        let mut files = files(0..2, b"a secret");
        files[0] = (File { is_encrypted: true, ..files[0].0 }, Bytes::from_static(b"age"));
        unarchived.write(URL, &files).unwrap();
        let read = |keys| Unarchived::new(scratch.path(), keys).read().unwrap().remove(0);
        let rotated = read(Keyring::new(&[[2; 32], [1; 32]], true));
        assert_eq!(rotated.files, files);
        assert!(!String::from_utf8_lossy(&fs::read(rotated.path).unwrap()).contains("secret"));
        let dropped = read(Keyring::new(&[[2; 32]], true));
        assert_eq!((&dropped.files[..], dropped.is_damaged), (&files[..1], true));
    }

    #[test]
    fn the_limit_covers_all_batches_and_keeps_the_oldest_segments() {
        let (_scratch, mut unarchived) = directory(Keyring::default());
        unarchived.bytes_max = 55_000;
        let write = |numbers| unarchived.write(URL, &files(numbers, &[0; 10_000])).ok();
        assert_eq!([write(0..3), write(3..30), write(30..31)], [Some(3), Some(2), None]);
        // A crash has left this.
        fs::write(unarchived.directory.join(STAGED), "half").unwrap();
        let batches = unarchived.read().unwrap();
        let kept: Vec<_> = batches.iter().flat_map(|batch| batch.files.clone()).collect();
        assert!(kept == files(0..5, &[0; 10_000]));
        batches.iter().for_each(|batch| batch.remove().unwrap());
        assert!(!unarchived.directory.exists());
    }
}
