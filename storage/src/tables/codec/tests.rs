//! Compressed and encrypted databases, and the rewrites that convert between them.

use std::collections::BTreeMap;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use redb::ReadableTable;

use crate::disk::os::RealDisk;
use crate::disk::{Disk, EncodedDisk};
use crate::encoding::{Encoding, KEY_BYTES, Keyring};
use crate::error::Fault;
use crate::revision::Revision;
use crate::snapshot::{ImageReader, ImageWriter, Version};
use crate::tables::engine::{DICTIONARIES, META, REVISIONS, STATE};
use crate::tables::schema::envelope::FileEncoding;
use crate::tables::schema::row::{self, Entry, Head};
use crate::tables::{
    LeaseRow, Meta, Rewrite, RewriteError, Row, RowLoader, Tables, WriteBatch, remove_leftovers,
};
use crate::testing::{DiskError, FaultyDisk, Random, Recording};

const DATABASE: &str = "/data/db";
const SECRET: &[u8] = b"correct-horse-battery";

#[derive(Clone, Copy, PartialEq)]
enum Compression {
    Off,
    On,
}

/// Returns one key for each byte of `secrets`.
fn keys(secrets: &[u8]) -> Vec<[u8; KEY_BYTES]> {
    secrets.iter().map(|byte| [*byte; KEY_BYTES]).collect()
}

/// Returns a keyring that encrypts with the first key, and decrypts with any of them.
fn encrypting_with(secrets: &[u8]) -> Keyring {
    Keyring::new(&keys(secrets), true)
}

fn open(disk: &FaultyDisk, compression: Compression, keys: Keyring) -> Result<Arc<Tables>, Fault> {
    disk.create_directory(Path::new("/data")).unwrap();
    remove_leftovers(disk, Path::new("/data"))?;
    let disk = EncodedDisk::over(disk.clone(), Encoding::new(compression == Compression::On, keys));
    Tables::open(disk, Path::new(DATABASE), 1 << 20).map(Arc::new)
}

/// What a database must hold.
#[derive(Clone)]
struct Model {
    rows: BTreeMap<Revision, Row>,
    meta: Meta,
}

impl Model {
    fn at_level(level: u8) -> Self {
        let meta = Meta { sessions: [&[level], SECRET].concat().into(), ..Meta::default() };
        let rows = BTreeMap::new();
        Self { rows, meta }
    }

    /// Writes `count` rows that share a text of their `kind`, which does not compress alone. Every 40th has
    /// overflow pages.
    fn write(&mut self, tables: &Tables, kind: u64, count: u64, deletes: Vec<Revision>) -> WriteBatch {
        let noise = |seed, bytes| {
            let mut random = Random::new(seed);
            Vec::from_iter((0..bytes).map(|_| random.below(256) as u8))
        };
        let mut batch =
            WriteBatch { deletes, leases_put: vec![LeaseRow { id: 7, ttl: 9 }], ..WriteBatch::default() };
        for _ in 0..count {
            self.meta.revision += 1;
            let main = self.meta.revision;
            let own = noise(main << 20, if main.is_multiple_of(40) { 6000 } else { 20 });
            let row = Row {
                tombstone: false,
                previous: main.is_multiple_of(3).then(|| Revision::new(main - 1, 0)),
                kv: [SECRET, &noise(kind, 900), &own, &[0; 300]].concat().into(),
            };
            self.rows.insert(Revision::new(main, 0), row.clone());
            batch.rows.push((Revision::new(main, 0), Arc::new(row)));
        }
        self.rows.retain(|revision, _| !batch.deletes.contains(revision));
        batch.meta = self.meta.clone();
        tables.write(&batch, true).unwrap();
        batch
    }

    fn check(&self, tables: &Tables) {
        let mut scanned = BTreeMap::new();
        tables
            .scan(|revision, row| {
                scanned.insert(revision, row);
                Ok(())
            })
            .unwrap();
        assert!(scanned == self.rows);
        let (revisions, mut listed) = (Vec::from_iter(self.rows.keys().copied()), BTreeMap::new());
        tables.look_up(&revisions, |place, row| drop(listed.insert(revisions[place], row))).unwrap();
        assert!(listed == self.rows);
        assert_eq!(tables.meta().unwrap(), self.meta);
        assert_eq!(tables.leases().unwrap(), [LeaseRow { id: 7, ttl: 9 }]);
    }
}

fn rewrite(tables: &Arc<Tables>) {
    let mut rewrite = Rewrite::begin(Arc::clone(tables)).unwrap();
    while rewrite.step().ok().unwrap().is_none() {}
}

fn file_encoding(tables: &Tables) -> FileEncoding {
    tables.newest().state_and_encoding().unwrap().2
}

fn has_secret(disk: &FaultyDisk) -> bool {
    let has = |(path, _): &(std::path::PathBuf, u64)| {
        disk.bytes(path).unwrap().windows(SECRET.len()).any(|part| part == SECRET)
    };
    disk.files().iter().any(has)
}

fn record_version(tables: &Tables) -> u8 {
    let transaction = tables.newest().engine.database.begin_write().unwrap();
    let table = transaction.open_table(META).unwrap();
    table.get(STATE).unwrap().unwrap().value()[7]
}

#[test]
fn every_encoding_returns_the_same_rows_and_counts_the_same_bytes() {
    let mut sizes = Vec::new();
    for (compression, encrypts) in [
        (Compression::Off, false),
        (Compression::On, false),
        (Compression::Off, true),
        (Compression::On, true),
    ] {
        let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
        let tables = open(&disk, compression, Keyring::new(&keys(&[1]), encrypts)).unwrap();
        model.write(&tables, 1, 300, Vec::new());
        model.write(&tables, 1, 300, (30..90).map(|main| Revision::new(main, 0)).collect());
        model.check(&tables);
        let stored = tables.writer.lock().ledger.counts.stored_bytes();
        assert_eq!(stored < tables.size().in_use / 3, compression == Compression::On, "{stored}");
        sizes.push(tables.size().in_use);
        drop(tables);
        assert_eq!(has_secret(&disk), !encrypts);
        model.check(&open(&disk.crash(1), compression, Keyring::new(&keys(&[1]), encrypts)).unwrap());
    }
    assert_eq!(sizes, [sizes[0]; 4]);
}

#[test]
fn compression_begins_at_level_3_and_outlasts_a_lowering() {
    let (disk, mut model) = (FaultyDisk::new(), Model::at_level(2));
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    let state = || (record_version(&tables), tables.encoding_state().needs_rewrite);
    model.write(&tables, 1, 200, Vec::new());
    assert_eq!(state(), (6, false));
    model.meta.sessions = Bytes::from_static(&[3]);
    model.write(&tables, 1, 1, Vec::new());
    assert_eq!(state(), (7, true));
    rewrite(&tables);
    assert_eq!(state(), (7, false));
    assert!(file_encoding(&tables).compressed_rows > 190);
    model.meta.sessions = Bytes::from_static(&[2]);
    model.write(&tables, 1, 1, Vec::new());
    assert_eq!(state(), (7, false));
    model.check(&tables);
}

#[test]
fn new_kinds_of_rows_get_a_dictionary_which_leaves_with_its_last_row() {
    let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    let fill =
        |model: &mut Model, kind| (0..12).for_each(|_| drop(model.write(&tables, kind, 50, Vec::new())));
    fill(&mut model, 1);
    assert_eq!(file_encoding(&tables).dictionaries.len(), 1);
    let before = tables.newest();
    fill(&mut model, 2);
    assert_eq!(file_encoding(&tables).dictionaries.len(), 2);
    let (first, all) =
        (model.rows.first_key_value().unwrap().1.clone(), model.rows.keys().copied().collect());
    model.write(&tables, 2, 5, all);
    assert_eq!(file_encoding(&tables).dictionaries, [(2, 5)].into());
    assert!(tables.newest().dictionary(&before.decoder, 1).is_err());
    assert_eq!(before.row(Revision::new(2, 0)).unwrap(), Some(first));
    model.check(&tables);
}

/// Sends `source` to a new database on `disk`. Returns that, and the bytes of the stream.
fn transfer(source: &Tables, version: Version, disk: &FaultyDisk, encoding: Encoding) -> (Tables, usize) {
    disk.create_directory(Path::new("/data")).unwrap();
    let disk = EncodedDisk::over(disk.clone(), encoding);
    let mut writer = ImageWriter::of_version(source, version).unwrap();
    let (mut reader, mut bytes) = (ImageReader::create(disk.clone(), Path::new(DATABASE)).unwrap(), 0);
    while let Some(frame) = writer.next_frame().unwrap() {
        bytes += frame.len();
        reader.feed(frame).unwrap();
    }
    reader.finish().unwrap();
    (Tables::open(disk, Path::new(DATABASE), 1 << 20).unwrap(), bytes)
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_snapshot_sends_rows_as_they_are_stored_whatever_the_settings_of_both_ends() {
    for (compression, secrets) in
        [(Compression::On, &[][..]), (Compression::On, &[1]), (Compression::Off, &[1])]
    {
        let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
        let source = open(&disk, compression, Keyring::new(&keys(secrets), !secrets.is_empty())).unwrap();
        // The second dictionary's rows begin after the receiver's first write.
        model.write(&source, 1, 1600, Vec::new());
        assert_eq!(write_until_switch(&mut model, &source, 2), compression == Compression::On);
        model.write(&source, 2, 50, Vec::new());
        let sent = file_encoding(&source);
        let plain_bytes = transfer(&source, Version::PlainRows, &FaultyDisk::new(), Encoding::default()).1;
        for (compresses, encrypts) in [(true, false), (true, true), (false, false), (false, true)] {
            let (disk, keys) = (FaultyDisk::new(), Keyring::new(&keys(&[2]), encrypts));
            let (received, bytes) =
                transfer(&source, Version::StoredRows, &disk, Encoding::new(compresses, keys));
            model.check(&received);
            assert_eq!(bytes < plain_bytes / 2, compression == Compression::On, "{bytes} of {plain_bytes}");
            assert_eq!(received.size().in_use, source.size().in_use);
            assert!(!received.encoding_state().needs_rewrite);
            let stored = file_encoding(&received);
            assert_eq!(stored.compressed_rows > 1500, compresses);
            if compresses && compression == Compression::On {
                assert!(stored.dictionaries.keys().eq(sent.dictionaries.keys()));
                assert_eq!((stored.dictionaries[&1], stored.active_dictionary), (sent.dictionaries[&1], 2));
            }
            model.clone().write(&received, 3, 5, model.rows.keys().copied().collect());
            assert_eq!(file_encoding(&received).dictionaries.len(), usize::from(compresses));
            assert!(!(encrypts && has_secret(&disk)));
        }
    }
}

/// Writes rows of `kind` until the database activates another dictionary. Returns whether it has done so.
fn write_until_switch(model: &mut Model, tables: &Tables, kind: u64) -> bool {
    let before = file_encoding(tables).active_dictionary;
    let mut write = |_| {
        model.write(tables, kind, 50, Vec::new());
        file_encoding(tables).active_dictionary != before
    };
    let has_switched = (0..40).any(&mut write);
    // The trainer notices a new kind by comparing it with the compression ratio of these rows.
    for number in 0..3 {
        write(number);
    }
    has_switched
}

#[test]
fn a_kind_of_rows_that_returns_gets_its_earlier_dictionary_also_after_a_restart() {
    let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
    let mut active = Vec::new();
    for _ in 0..2 {
        let tables = open(&disk, Compression::On, encrypting_with(&[1])).unwrap();
        for kind in [1, 2, 1, 2] {
            assert!(write_until_switch(&mut model, &tables, kind));
            active.push(file_encoding(&tables).active_dictionary);
        }
        assert_eq!(file_encoding(&tables).dictionaries.len(), 2);
        model.check(&tables);
    }
    assert_eq!(active, [1, 2, 1, 2, 1, 2, 1, 2]);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_database_at_the_limit_of_dictionaries_needs_no_rewrite_and_reuses_them() {
    let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    for kind in 1..=16 {
        assert_eq!(write_until_switch(&mut model, &tables, kind), kind <= 15, "{kind}");
    }
    assert_eq!(file_encoding(&tables).dictionaries.len(), 15);
    assert!(!tables.encoding_state().needs_rewrite);
    drop(tables);

    // Release 0.9.0 trains a sixteenth dictionary.
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    tables.writer.lock().ledger.encoder.allow_dictionaries(16);
    assert!(write_until_switch(&mut model, &tables, 16));
    drop(tables);
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    assert!(!tables.encoding_state().needs_rewrite);
    assert!(write_until_switch(&mut model, &tables, 3));
    let file = file_encoding(&tables);
    assert_eq!((file.dictionaries.len(), file.active_dictionary), (16, 3));
    model.check(&tables);
}

/// The dictionary changes while rows that need the previous one wait to be written.
#[test]
fn rows_that_are_compressed_ahead_of_their_write_keep_their_dictionaries() {
    for keyring in [Keyring::default(), encrypting_with(&[1])] {
        let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
        let source = open(&FaultyDisk::new(), Compression::Off, Keyring::default()).unwrap();
        disk.create_directory(Path::new("/data")).unwrap();
        let encoded = EncodedDisk::over(disk.clone(), Encoding::new(true, keyring.clone()));
        // With this cache, each batch takes several transactions.
        let tables = Tables::create_with_cache(encoded, Path::new(DATABASE), 128 * 1024).unwrap();
        tables.compress_at_any_level();
        let mut loader = RowLoader::new(tables).unwrap();
        for kind in [1, 2, 1] {
            for _ in 0..12 {
                loader.append(model.write(&source, kind, 50, Vec::new()).rows).unwrap();
            }
        }
        let tables = loader.finish().unwrap();
        model.write(&tables, 1, 5, Vec::new());
        assert_eq!(file_encoding(&tables).dictionaries.len(), 2);
        tables.close().unwrap();
        model.check(&open(&disk, Compression::On, keyring).unwrap());
    }
}

#[test]
fn keys_are_added_rotated_and_removed_and_each_is_needed_until_the_rewrite() {
    let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
    model.write(&open(&disk, Compression::On, Keyring::default()).unwrap(), 1, 100, Vec::new());
    for (during, encrypts, after) in [(&[1][..], true, &[1][..]), (&[2, 1], true, &[2]), (&[2], false, &[])] {
        let tables = open(&disk, Compression::On, Keyring::new(&keys(during), encrypts)).unwrap();
        model.write(&tables, 1, 100, Vec::new());
        assert!(tables.encoding_state().has_stale_keys);
        let too_early = open(
            &disk.restart(),
            Compression::On,
            Keyring::new(&keys(&during[..during.len() - 1]), encrypts),
        );
        assert!(matches!(too_early, Err(Fault::MissingKey { .. })));
        rewrite(&tables);
        assert!(!tables.encoding_state().needs_rewrite);
        drop(tables);
        assert_eq!(has_secret(&disk), !encrypts);
        model.check(&open(&disk, Compression::On, encrypting_with(after)).unwrap());
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow: run cargo test-all")]
fn a_rewrite_follows_writes_and_deletes_and_survives_a_crash_at_any_call() {
    let (disk, mut model, mut random) = (FaultyDisk::new(), Model::at_level(3), Random::new(5));
    model.write(&open(&disk, Compression::Off, Keyring::default()).unwrap(), 1, 120, Vec::new());
    let tables = open(&disk, Compression::On, encrypting_with(&[1])).unwrap();
    let (reader, original) = (tables.newest(), model.clone());
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    let replaced = loop {
        disk.record(Recording::All);
        let replaced = rewrite.step().ok().unwrap();
        let moments = disk.take_recorded();
        disk.record(Recording::Off);
        for moment in moments {
            model.check(
                &open(&moment.crash(random.number()), Compression::On, encrypting_with(&[1])).unwrap(),
            );
        }
        if let Some(replaced) = replaced {
            break replaced;
        }
        let deletes = model.rows.keys().copied().filter(|_| random.chance(1, 20)).collect();
        rewrite.follow(&model.write(&tables, 1, 3, deletes));
    };
    model.write(&tables, 1, 3, Vec::new());
    model.check(&tables);
    assert!(replaced.is_in_use());
    assert!(original.rows.iter().all(|(at, row)| reader.row(*at).unwrap().as_ref() == Some(row)));
    drop(reader);
    assert!(!replaced.is_in_use());
}

#[cfg(target_os = "linux")]
#[test]
fn a_replaced_file_shrinks_in_steps_unless_it_has_a_reader_or_another_name_or_is_being_copied() {
    if !crate::platform::is_linux() {
        return;
    }
    for (is_linked, is_copied) in [(false, false), (true, false), (false, true)] {
        let scratch = tempfile::tempdir().unwrap();
        let (path, link) = (scratch.path().join("db"), scratch.path().join("link"));
        let open = |path: &Path| Arc::new(Tables::open(Arc::new(RealDisk::new()), path, 1 << 20).unwrap());
        let (tables, mut model) = (open(&path), Model::at_level(2));
        model.write(&tables, 1, 500, Vec::new());
        if is_linked {
            std::fs::hard_link(&path, &link).unwrap();
        }
        // A descriptor with `O_PATH` does not count as an open file.
        let flags = if is_copied { 0 } else { libc::O_PATH };
        let mut options = std::fs::OpenOptions::new();
        let old = options.read(true).custom_flags(flags).open(&path).unwrap();
        let length = old.metadata().unwrap().len();
        let used = || old.metadata().unwrap().blocks() * 512;
        let reader = tables.newest();
        let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
        let mut replaced = loop {
            if let Some(replaced) = rewrite.step().ok().unwrap() {
                break replaced;
            }
        };
        assert!(!replaced.shrink());
        let is_read = |(at, row): (&Revision, &Row)| reader.row(*at).unwrap().as_ref() == Some(row);
        assert!(model.rows.iter().all(is_read));
        drop(reader);
        let mut steps = 0;
        while replaced.shrink() {
            steps += 1;
        }
        drop(replaced);
        model.check(&tables);
        if is_linked {
            model.check(&open(&link));
        } else if is_copied {
            let mut copy = std::fs::File::create(&link).unwrap();
            assert!(std::io::copy(&mut &old, &mut copy).unwrap() > length / 4);
            model.check(&open(&link));
        } else {
            assert!(steps > 5 && used() <= 64 * 1024, "{steps} steps leave {}", used());
        }
    }
}

#[test]
fn a_copy_that_cannot_be_written_is_removed_and_harms_nothing() {
    let (disk, mut model) = (FaultyDisk::new(), Model::at_level(3));
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    model.write(&tables, 1, 5, Vec::new());
    let mut rewrite = Rewrite::begin(Arc::clone(&tables)).unwrap();
    disk.fail_nth(1, Some(crate::testing::DiskOperation::Write), DiskError::Full);
    assert!(matches!(rewrite.step(), Err(RewriteError::Abandoned(_))));
    drop(rewrite);
    assert_eq!(disk.files().len(), 1);
    model.write(&tables, 1, 5, Vec::new());
    model.check(&tables);
}

/// The changes have valid checksums, so only the codec can notice them.
#[test]
fn a_forged_frame_length_tag_or_plaintext_row_is_never_served() {
    type Forgery = fn(&mut Head, &mut Vec<u8>);
    let forgeries: [(bool, Forgery); 7] = [
        (false, |_, frame| frame.truncate(frame.len() - 1)),
        (false, |head, _| head.compressed.as_mut().unwrap().plain_bytes -= 1),
        (false, |head, _| head.compressed.as_mut().unwrap().plain_bytes = u32::MAX),
        (false, |head, _| head.compressed.as_mut().unwrap().dictionary = 9),
        (true, |_, sealed| *sealed.last_mut().unwrap() ^= 1),
        (true, |head, _| head.tombstone = true),
        (true, |head, _| *head = Head::of(&Row::default())),
    ];
    for (number, (encrypts, forge)) in forgeries.into_iter().enumerate() {
        let (disk, revision) = (FaultyDisk::new(), Revision::new(5, 0));
        let tables = open(&disk, Compression::On, Keyring::new(&keys(&[1]), encrypts)).unwrap();
        Model::at_level(3).write(&tables, 1, 100, Vec::new());
        let transaction = tables.newest().engine.database.begin_write().unwrap();
        {
            let mut table = transaction.open_table(REVISIONS).unwrap();
            let mut value = table.get(&revision.to_bytes()).unwrap().unwrap().value().to_vec();
            let Some(Entry::Whole(stored)) = row::decode_entry(&revision.to_bytes(), &value) else {
                panic!("the row has overflow pages");
            };
            let (mut head, mut payload) = (stored.head, stored.payload.into_owned());
            forge(&mut head, &mut payload);
            assert_eq!(row::encode_entry(revision, head, &payload, &mut value).len(), 0);
            table.insert(&revision.to_bytes(), value.as_slice()).unwrap();
        }
        transaction.commit().unwrap();
        tables.write(&WriteBatch::default(), true).unwrap();
        assert!(matches!(tables.read(revision), Err(Fault::Damaged { .. })), "{number}");
        let all = Vec::from_iter((2..100).map(|main| Revision::new(main, 0)));
        assert!(tables.look_up(&all, |place, _| assert_ne!(all[place], revision)).is_err(), "{number}");
    }
}

#[test]
fn a_changed_dictionary_is_refused_at_startup() {
    let disk = FaultyDisk::new();
    let tables = open(&disk, Compression::On, Keyring::default()).unwrap();
    Model::at_level(3).write(&tables, 1, 100, Vec::new());
    let stored = redb::ReadableDatabase::begin_read(&tables.newest().engine.database).unwrap();
    let mut value = stored.open_table(DICTIONARIES).unwrap().get(1).unwrap().unwrap().value().to_vec();
    drop(stored);
    *value.last_mut().unwrap() ^= 1;
    let mut transaction = tables.newest().engine.database.begin_write().unwrap();
    transaction.set_quick_repair(true);
    transaction.open_table(DICTIONARIES).unwrap().insert(1, value.as_slice()).unwrap();
    transaction.commit().unwrap();
    drop(tables);
    let fault = open(&disk, Compression::On, Keyring::default()).err().unwrap();
    assert!(fault.to_string().contains("dictionary 1 is missing or corrupt"), "{fault}");
}

#[test]
fn the_fuzz_target_holds_for_random_bytes() {
    let mut random = Random::new(3);
    for _ in 0..2000 {
        super::fuzz::decode_stored(&Vec::from_iter((0..random.below(200)).map(|_| random.below(256) as u8)));
    }
}
