//! The public API of `kelson-storage` in release 0.1.0.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kelson_storage::applied::{
    Applied, Deleted, Event, EventBatch, EventKind, Outcome, RangeResult, TxnApplied, TxnOpApplied,
};
use kelson_storage::codec::{DecodeError, Kinds, Proposals};
use kelson_storage::command::{
    AlarmAction, AlarmKind, Command, CommandId, CommandKind, Compare, CompareOperand, CompareResult,
    DeleteRange, Proposal, Put, SortOrder, SortTarget, Txn, TxnOp,
};
use kelson_storage::crc32c::Crc32c;
use kelson_storage::disk::{Disk, DiskFile, DiskPath};
use kelson_storage::error::{Fault, Rejected};
use kelson_storage::event_ring::{EventRing, RingRead};
use kelson_storage::key_value::{KeyValue, RecordArena};
use kelson_storage::lease::Leases;
use kelson_storage::limits::CacheBudget;
use kelson_storage::mvcc::history::History;
use kelson_storage::mvcc::index::{Index, IndexRoot, KeyMeta, Location};
use kelson_storage::mvcc::live_changes;
use kelson_storage::mvcc::live_changes::{Change, LiveChanges};
use kelson_storage::mvcc::overlay::Overlay;
use kelson_storage::mvcc::range::{Newest, RangeRead, Reading, Records, Span};
use kelson_storage::read_only_disk::ReadOnlyDisk;
use kelson_storage::real_disk::RealDisk;
use kelson_storage::revision::{LogPosition, Revision};
use kelson_storage::snapshot::{ImageReader, ImageWriter};
use kelson_storage::store::{
    ApplySink, CheckpointStep, Checkpointer, DatabaseSize, HashKv, HistoryBite, IndexFileAge, MemberRecord,
    Opening, Operations, ReadError, ReadView, Store, StoreOptions, StoreReader,
};
use kelson_storage::tables::{Contents, LeaseRow, Meta, Row, Tables, WriteBatch};
use kelson_storage::testing::{DiskError, DiskOperation, FaultyDisk, Random, Recording};
use kelson_storage::txn::{Before, Decisions, Undecided};
use kelson_storage::wal::{FlushStep, Recovered, Wal, WalEntry, WalOptions, WalReader};
use kelson_storage::{background, codec, key_value, limits, snapshot, store, tables, txn};

use crate::released_api::any;

async fn crate_root() {
    use kelson_storage::{
        applied as _, command as _, crc32c as _, disk as _, error as _, event_ring as _, fail_point as _,
        lease as _, mutant as _, mvcc as _, reached as _, read_only_disk as _, real_disk as _, revision as _,
        testing as _, wal as _,
    };
}

async fn applied() {
    let _ = Applied::Put {
        prev_kv: any::<Option<Bytes>>(),
    };
    let _ = Applied::DeleteRange(any::<Deleted>());
    let _ = Applied::Txn(any::<TxnApplied>());
    let _ = Applied::Compact;
    let _ = Applied::LeaseGrant {
        id: any::<i64>(),
        ttl: any::<i64>(),
    };
    let _ = Applied::LeaseRevoke;
    let _ = Applied::Alarm(any::<Vec<(u64, AlarmKind)>>());
    let _ = Applied::Done;
    let _: &u64 = &any::<Deleted>().deleted;
    let _: &Vec<Bytes> = &any::<Deleted>().prev_kvs;
    let _: &EventKind = &any::<Event>().kind;
    let _: &Revision = &any::<Event>().revision;
    let _: &Bytes = &any::<Event>().key;
    let _: &Bytes = &any::<Event>().kv;
    let _: &Option<Revision> = &any::<Event>().previous;
    let _: &u64 = &any::<EventBatch>().revision;
    let _: &Vec<Event> = &any::<EventBatch>().events;
    let _ = EventKind::Put;
    let _ = EventKind::Delete;
    let _: &u64 = &any::<Outcome>().revision;
    let _: &u64 = &any::<Outcome>().term;
    let _: &Result<Applied, Rejected> = &any::<Outcome>().result;
    let _: &Vec<Bytes> = &any::<RangeResult>().kvs;
    let _: &bool = &any::<RangeResult>().more;
    let _: &u64 = &any::<RangeResult>().count;
    let _: &bool = &any::<TxnApplied>().succeeded;
    let _: &Vec<TxnOpApplied> = &any::<TxnApplied>().responses;
    let _ = TxnOpApplied::Range {
        revision: any::<u64>(),
        result: any::<RangeResult>(),
    };
    let _ = TxnOpApplied::Put {
        revision: any::<u64>(),
        prev_kv: any::<Option<Bytes>>(),
    };
    let _ = TxnOpApplied::DeleteRange {
        revision: any::<u64>(),
        deleted: any::<Deleted>(),
    };
    let _ = TxnOpApplied::Txn(any::<TxnApplied>());
}

async fn background() {
    let _: () = background::begin_turn();
    let _: std::io::Result<()> = background::give_way();
    let _: () = background::hurry();
}

async fn codec() {
    let _: usize = codec::FRAME_OVERHEAD_BYTES;
    let _: usize = codec::TXN_DEPTH_MAX;
    let _: () = codec::append_command(any::<&mut BytesMut>(), any::<&Command>());
    let _: usize = codec::append_proposal(any::<&mut BytesMut>(), any::<&Proposal>());
    let _: Proposals = codec::decode_batch(any::<&Bytes>());
    async fn encode_batch<'a, A0: IntoIterator<Item = &'a Proposal>>() {
        let _: Bytes = codec::encode_batch(any::<A0>());
    }
    let _: Kinds<'_> = codec::kinds(any::<&[u8]>());
}

async fn command() {
    use kelson_storage::command::Range as _;
    let _ = AlarmAction::Get;
    let _ = AlarmAction::Activate;
    let _ = AlarmAction::Deactivate;
    let _ = AlarmKind::None;
    let _ = AlarmKind::NoSpace;
    let _ = AlarmKind::Corrupt;
    let _ = Command::Put(any::<Put>());
    let _ = Command::DeleteRange(any::<DeleteRange>());
    let _ = Command::Txn(any::<Txn>());
    let _ = Command::Compact {
        revision: any::<i64>(),
    };
    let _ = Command::LeaseGrant {
        id: any::<i64>(),
        ttl: any::<i64>(),
    };
    let _ = Command::LeaseRevoke {
        id: any::<i64>(),
        expiry_term: any::<Option<u64>>(),
    };
    let _ = Command::Alarm {
        action: any::<AlarmAction>(),
        member: any::<u64>(),
        alarm: any::<AlarmKind>(),
    };
    let _ = Command::PublishMember {
        id: any::<u64>(),
        name: any::<String>(),
        client_urls: any::<Vec<String>>(),
    };
    let _ = Command::ClusterVersion {
        version: any::<String>(),
    };
    let _: CommandKind = Command::kind(any::<&Command>());
    let _: &u64 = &any::<CommandId>().origin;
    let _: &u64 = &any::<CommandId>().session;
    let _: &u64 = &any::<CommandId>().seq;
    let _ = CommandKind::Put;
    let _ = CommandKind::DeleteRange;
    let _ = CommandKind::Txn;
    let _ = CommandKind::Compact;
    let _ = CommandKind::LeaseGrant;
    let _ = CommandKind::LeaseRevoke;
    let _ = CommandKind::Alarm;
    let _ = CommandKind::PublishMember;
    let _ = CommandKind::ClusterVersion;
    let _: [CommandKind; 9] = CommandKind::ALL;
    let _: &Bytes = &any::<Compare>().key;
    let _: &Bytes = &any::<Compare>().range_end;
    let _: &CompareResult = &any::<Compare>().result;
    let _: &CompareOperand = &any::<Compare>().operand;
    let _ = CompareOperand::Version(any::<i64>());
    let _ = CompareOperand::Create(any::<i64>());
    let _ = CompareOperand::Mod(any::<i64>());
    let _ = CompareOperand::Value(any::<Bytes>());
    let _ = CompareOperand::Lease(any::<i64>());
    let _ = CompareOperand::Unknown;
    let _ = CompareResult::Equal;
    let _ = CompareResult::Greater;
    let _ = CompareResult::Less;
    let _ = CompareResult::NotEqual;
    let _ = CompareResult::Always;
    let _: &Bytes = &any::<DeleteRange>().key;
    let _: &Bytes = &any::<DeleteRange>().range_end;
    let _: &bool = &any::<DeleteRange>().prev_kv;
    let _: &CommandId = &any::<Proposal>().id;
    let _: &u64 = &any::<Proposal>().low;
    let _: &Command = &any::<Proposal>().command;
    let _: &Bytes = &any::<Put>().key;
    let _: &Bytes = &any::<Put>().value;
    let _: &i64 = &any::<Put>().lease;
    let _: &bool = &any::<Put>().prev_kv;
    let _: &bool = &any::<Put>().ignore_value;
    let _: &bool = &any::<Put>().ignore_lease;
    let _: &Bytes = &any::<kelson_storage::command::Range>().key;
    let _: &Bytes = &any::<kelson_storage::command::Range>().range_end;
    let _: &i64 = &any::<kelson_storage::command::Range>().limit;
    let _: &i64 = &any::<kelson_storage::command::Range>().revision;
    let _: &SortOrder = &any::<kelson_storage::command::Range>().sort_order;
    let _: &SortTarget = &any::<kelson_storage::command::Range>().sort_target;
    let _: &bool = &any::<kelson_storage::command::Range>().keys_only;
    let _: &bool = &any::<kelson_storage::command::Range>().count_only;
    let _: &i64 = &any::<kelson_storage::command::Range>().min_mod_revision;
    let _: &i64 = &any::<kelson_storage::command::Range>().max_mod_revision;
    let _: &i64 = &any::<kelson_storage::command::Range>().min_create_revision;
    let _: &i64 = &any::<kelson_storage::command::Range>().max_create_revision;
    let _ = SortOrder::None;
    let _ = SortOrder::Ascend;
    let _ = SortOrder::Descend;
    let _ = SortTarget::Key;
    let _ = SortTarget::Version;
    let _ = SortTarget::Create;
    let _ = SortTarget::Mod;
    let _ = SortTarget::Value;
    let _: &Vec<Compare> = &any::<Txn>().compares;
    let _: &Vec<TxnOp> = &any::<Txn>().success;
    let _: &Vec<TxnOp> = &any::<Txn>().failure;
    let _ = TxnOp::Range(any::<kelson_storage::command::Range>());
    let _ = TxnOp::Put(any::<Put>());
    let _ = TxnOp::DeleteRange(any::<DeleteRange>());
    let _ = TxnOp::Txn(any::<Txn>());
}

async fn crc32c() {
    let _: () = Crc32c::update(any::<&mut Crc32c>(), any::<&[u8]>());
    let _: u32 = Crc32c::value(any::<Crc32c>());
}

async fn disk() {
    async fn disk<S: Disk>() {
        let _: std::io::Result<Arc<dyn DiskFile>> =
            <S as Disk>::open(any::<&S>(), any::<&Path>(), any::<bool>());
        let _: std::io::Result<Vec<String>> = <S as Disk>::list(any::<&S>(), any::<&Path>());
        let _: std::io::Result<()> = <S as Disk>::rename(any::<&S>(), any::<&Path>(), any::<&Path>());
        let _: std::io::Result<()> = <S as Disk>::remove(any::<&S>(), any::<&Path>());
        let _: std::io::Result<()> = <S as Disk>::create_directory(any::<&S>(), any::<&Path>());
        let _: std::io::Result<()> = <S as Disk>::sync_directory(any::<&S>(), any::<&Path>());
        let _: bool = <S as Disk>::exists(any::<&S>(), any::<&Path>());
    }
    async fn disk_file<S: DiskFile>() {
        let _: std::io::Result<()> =
            <S as DiskFile>::read_exact_at(any::<&S>(), any::<&mut [u8]>(), any::<u64>());
        let _: std::io::Result<()> = <S as DiskFile>::write_all_at(any::<&S>(), any::<&[u8]>(), any::<u64>());
        let _: std::io::Result<()> =
            <S as DiskFile>::write_past_cache(any::<&S>(), any::<&[u8]>(), any::<u64>());
        let _: std::io::Result<u64> = <S as DiskFile>::length(any::<&S>());
        let _: std::io::Result<()> = <S as DiskFile>::set_length(any::<&S>(), any::<u64>());
        let _: std::io::Result<()> = <S as DiskFile>::allocate(any::<&S>(), any::<u64>());
        let _: std::io::Result<()> = <S as DiskFile>::sync(any::<&S>());
        let _: std::io::Result<()> = <S as DiskFile>::write_back(any::<&S>());
        let _: std::io::Result<()> = <S as DiskFile>::write_back_in_parts(
            any::<&S>(),
            any::<&[std::ops::Range<u64>]>(),
            any::<Duration>(),
        );
        let _: std::io::Result<()> = <S as DiskFile>::make_hole(any::<&S>(), any::<u64>(), any::<u64>());
        let _: std::io::Result<Option<std::ops::Range<u64>>> =
            <S as DiskFile>::next_data(any::<&S>(), any::<u64>());
        let _: std::io::Result<()> = <S as DiskFile>::try_lock(any::<&S>());
    }
    let _: DiskPath = any::<PathBuf>();
}

async fn error() {
    let _ = Fault::Io {
        operation: any::<&'static str>(),
        path: any::<PathBuf>(),
        source: any::<std::io::Error>(),
    };
    let _ = Fault::Damaged {
        path: any::<PathBuf>(),
        offset: any::<u64>(),
        what: any::<String>(),
    };
    let _ = Fault::Engine {
        path: any::<PathBuf>(),
        what: any::<String>(),
    };
    let _ = Fault::Unusable {
        path: any::<PathBuf>(),
        what: any::<String>(),
    };
    async fn damaged<A0: Into<String>>() {
        let _: Fault = Fault::damaged(any::<&Path>(), any::<u64>(), any::<A0>());
    }
    let _: Fault = Fault::io(any::<&'static str>(), any::<&Path>(), any::<std::io::Error>());
    let _ = Rejected::Compacted;
    let _ = Rejected::FutureRevision;
    let _ = Rejected::KeyNotFound;
    let _ = Rejected::LeaseNotFound;
    let _ = Rejected::LeaseExists;
    let _ = Rejected::LeaseTtlTooLarge;
    let _ = Rejected::ExpiryStale;
    let _ = Rejected::NoSpace;
    let _ = Rejected::Corrupt;
    let _ = Rejected::MemberNotFound;
    let _ = Rejected::Duplicate;
}

async fn event_ring() {
    let _: EventRing = EventRing::new(any::<usize>());
    let _: () = EventRing::push(any::<&EventRing>(), any::<Arc<EventBatch>>());
    let _: () = EventRing::clear(any::<&EventRing>());
    let _: RingRead = EventRing::read_from(any::<&EventRing>(), any::<u64>(), any::<u64>());
    let _ = RingRead::Batches(any::<Vec<Arc<EventBatch>>>());
    let _ = RingRead::Behind;
}

async fn fail_point() {
    #[cfg(debug_assertions)]
    use kelson_storage::fail_point::Refused as _;
    let _: &[(&str, &str)] = kelson_storage::fail_point::POINTS;
    #[cfg(debug_assertions)]
    let _ = kelson_storage::fail_point::Refused::Unknown;
    #[cfg(debug_assertions)]
    let _ = kelson_storage::fail_point::Refused::Terms;
    #[cfg(debug_assertions)]
    let _: bool = kelson_storage::fail_point::any_armed();
    #[cfg(debug_assertions)]
    let _: Result<(), kelson_storage::fail_point::Refused> =
        kelson_storage::fail_point::arm(any::<&str>(), any::<&str>());
    #[cfg(debug_assertions)]
    let _: Result<(), kelson_storage::fail_point::Refused> =
        kelson_storage::fail_point::arm_from_environment();
    #[cfg(debug_assertions)]
    let _: Result<Option<String>, kelson_storage::fail_point::Refused> =
        kelson_storage::fail_point::armed(any::<&str>());
    let _: () = kelson_storage::fail_point::assert_known(any::<&str>());
    #[cfg(debug_assertions)]
    let _: Result<(), kelson_storage::fail_point::Refused> =
        kelson_storage::fail_point::disarm(any::<&str>());
    #[cfg(debug_assertions)]
    let _: () = kelson_storage::fail_point::hit(any::<&str>());
    #[cfg(debug_assertions)]
    let _: Result<u64, kelson_storage::fail_point::Refused> = kelson_storage::fail_point::hits(any::<&str>());
}

async fn key_value() {
    let _: &&[u8] = &any::<KeyValue<'_>>().key;
    let _: &i64 = &any::<KeyValue<'_>>().create_revision;
    let _: &i64 = &any::<KeyValue<'_>>().mod_revision;
    let _: &i64 = &any::<KeyValue<'_>>().version;
    let _: &&[u8] = &any::<KeyValue<'_>>().value;
    let _: &i64 = &any::<KeyValue<'_>>().lease;
    async fn encode<'a, A0: BufMut>() {
        let _: () = KeyValue::encode(any::<&KeyValue<'_>>(), any::<&mut A0>());
    }
    let _: usize = KeyValue::encoded_len(any::<&KeyValue<'_>>());
    let _: Bytes = KeyValue::to_bytes(any::<&KeyValue<'_>>());
    let _: Option<KeyValue<'_>> = KeyValue::decode(any::<&[u8]>());
    let _: Bytes = RecordArena::encode(any::<&mut RecordArena>(), any::<&KeyValue<'_>>());
    let _: Option<Bytes> = key_value::key_of(any::<&Bytes>());
    let _: Option<std::ops::Range<usize>> = key_value::key_span(any::<&[u8]>());
}

async fn lease() {
    async fn restore<A0: IntoIterator<Item = (i64, i64)>>() {
        let _: Leases = Leases::restore(any::<A0>());
    }
    let _: Result<(), Rejected> = Leases::grant(any::<&mut Leases>(), any::<i64>(), any::<i64>());
    let _: Option<i64> = Leases::remove(any::<&mut Leases>(), any::<i64>());
    let _: Option<i64> = Leases::ttl(any::<&Leases>(), any::<i64>());
    let _: Option<Vec<Bytes>> = Leases::keys_unordered(any::<&Leases>(), any::<i64>());
    let _: Option<Vec<Bytes>> = Leases::keys(any::<&Leases>(), any::<i64>());
    let _: (i64, i64) = Leases::iter(any::<&Leases>()).next().unwrap();
    let _: bool = Leases::move_key(any::<&mut Leases>(), any::<&[u8]>(), any::<i64>(), any::<i64>());
    let _: Vec<(i64, Option<i64>)> = Leases::take_changed(any::<&mut Leases>());
}

async fn limits() {
    let _: usize = limits::BATCH_BYTES_MAX;
    let _: usize = limits::BATCH_COMMANDS_MAX;
    let _: u64 = limits::CACHE_BYTES_DEFAULT;
    let _: u32 = limits::COMPACTION_DEFERRALS_MAX;
    let _: usize = limits::COMPACTION_ROWS_PER_BITE;
    let _: &usize = &any::<CacheBudget>().tables;
    let _: &usize = &any::<CacheBudget>().overlay;
    let _: &usize = &any::<CacheBudget>().event_ring;
    let _: &usize = &any::<CacheBudget>().log;
    let _: CacheBudget = CacheBudget::of(any::<u64>());
    let _: i64 = limits::LEASE_TTL_SECONDS_MAX;
    let _: usize = limits::REQUEST_BYTES_DEFAULT;
    let _: usize = limits::SNAPSHOT_FRAME_BYTES;
    let _: usize = limits::UNWRITTEN_BYTES_MAX;
    let _: usize = limits::WAL_GROUP_BYTES_MAX;
    let _: u64 = limits::WAL_SEGMENT_BYTES;
}

async fn mutant() {}

async fn mvcc() {
    use kelson_storage::mvcc::{history as _, index as _, overlay as _, range as _};
}

async fn mvcc_history() {
    let _: History = History::new(any::<u64>());
    let _: () = History::push(
        any::<&mut History>(),
        any::<Revision>(),
        any::<Option<Revision>>(),
    );
    let _: () = History::push_deletion(
        any::<&mut History>(),
        any::<Revision>(),
        any::<Option<Revision>>(),
    );
    let _: Option<Revision> = History::previous(any::<&History>(), any::<Revision>());
    let _: bool = History::is_deletion(any::<&History>(), any::<Revision>());
    let _: u64 = History::deletions_from(any::<&History>());
    let _: () = History::forget_deletions(any::<&mut History>());
    let _: u64 = History::links(any::<&History>(), any::<u64>());
    let _: u64 = History::links_after(any::<&History>(), any::<u64>());
    let _: () = History::append(any::<&mut History>(), any::<&History>());
    let _: () = History::truncate_before(any::<&mut History>(), any::<u64>());
    let _: u64 = History::first_main(any::<&History>());
    let _: std::ops::Range<u64> = History::mains(any::<&History>());
    let _: usize = History::heap_bytes(any::<&History>());
}

async fn mvcc_index() {
    let _: () = Index::insert_at(
        any::<&mut Index>(),
        any::<Location>(),
        any::<&[u8]>(),
        any::<KeyMeta>(),
    );
    async fn bulk_load<A0: IntoIterator<Item = (Bytes, KeyMeta)>>() {
        let _: Index = Index::bulk_load(any::<A0>());
    }
    let _: Index = Index::new();
    let _: Option<KeyMeta> = Index::get(any::<&Index>(), any::<&[u8]>());
    let _: Option<KeyMeta> = Index::insert(any::<&mut Index>(), any::<&[u8]>(), any::<KeyMeta>());
    let _: Option<KeyMeta> = Index::remove(any::<&mut Index>(), any::<&[u8]>());
    let _: IndexRoot = Index::root(any::<&Index>());
    let _: &IndexRoot = Index::view(any::<&Index>());
    let _: u64 = Index::len_live(any::<&Index>());
    let _: Vec<Option<Location>> = IndexRoot::locate(any::<&IndexRoot>(), any::<&[&[u8]]>());
    let _: Option<Option<KeyMeta>> =
        IndexRoot::get_at(any::<&IndexRoot>(), any::<Location>(), any::<&[u8]>());
    async fn for_each<A0: FnMut(&[u8], &KeyMeta) -> ControlFlow<()>>() {
        let _: () = IndexRoot::for_each(
            any::<&IndexRoot>(),
            any::<&[u8]>(),
            any::<Option<&[u8]>>(),
            any::<A0>(),
        );
    }
    async fn for_each_rev<A0: FnMut(&[u8], &KeyMeta) -> ControlFlow<()>>() {
        let _: () = IndexRoot::for_each_rev(
            any::<&IndexRoot>(),
            any::<&[u8]>(),
            any::<Option<&[u8]>>(),
            any::<A0>(),
        );
    }
    let _: Option<KeyMeta> = IndexRoot::get(any::<&IndexRoot>(), any::<&[u8]>());
    let _: u64 = IndexRoot::count(any::<&IndexRoot>(), any::<&[u8]>(), any::<Option<&[u8]>>());
    let _: u64 = IndexRoot::bytes(any::<&IndexRoot>(), any::<&[u8]>(), any::<Option<&[u8]>>());
    let _: usize = IndexRoot::heap_bytes(any::<&IndexRoot>());
    let _: &u64 = &any::<KeyMeta>().create;
    let _: &Revision = &any::<KeyMeta>().modified;
    let _: &u64 = &any::<KeyMeta>().version;
    let _: &i64 = &any::<KeyMeta>().lease;
    let _: &u32 = &any::<KeyMeta>().bytes;
    let _: &bool = &any::<KeyMeta>().live;
}

async fn mvcc_live_changes() {
    let _: &u64 = &any::<Change>().main;
    let _: &bool = &any::<Change>().created;
    let _: &Bytes = &any::<Change>().key;
    let _: usize = live_changes::LIVE_CHANGES_KEY_BYTES_MAX;
    let _: usize = live_changes::LIVE_CHANGES_MAX;
    let _: LiveChanges = LiveChanges::new(any::<u64>());
    let _: () = LiveChanges::push(
        any::<&mut LiveChanges>(),
        any::<u64>(),
        any::<&[u8]>(),
        any::<bool>(),
    );
    let _: Option<Change> = LiveChanges::pop(any::<&mut LiveChanges>());
    let _: bool = LiveChanges::is_empty(any::<&LiveChanges>());
    let _: u64 = LiveChanges::complete_after(any::<&LiveChanges>());
    let _: u64 = LiveChanges::newest(any::<&LiveChanges>());
    let _: Option<usize> = LiveChanges::changes_since(any::<&LiveChanges>(), any::<u64>());
    let _: Option<i64> = LiveChanges::count_delta_since(
        any::<&LiveChanges>(),
        any::<u64>(),
        any::<&[u8]>(),
        any::<Option<&[u8]>>(),
    );
}

async fn mvcc_overlay() {
    let _: Overlay = Overlay::new(any::<u64>(), any::<usize>());
    let _: () = Overlay::push(any::<&mut Overlay>(), any::<Revision>(), any::<Arc<Row>>());
    let _: Option<&Arc<Row>> = Overlay::get(any::<&Overlay>(), any::<Revision>());
    let _: bool = Overlay::covers(any::<&Overlay>(), any::<u64>());
    let _: u64 = Overlay::first_main(any::<&Overlay>());
    let _: (Revision, &Arc<Row>) = Overlay::from(any::<&Overlay>(), any::<Revision>())
        .next()
        .unwrap();
    let _: u64 = Overlay::written(any::<&Overlay>());
    let _: usize = Overlay::unwritten_bytes(any::<&Overlay>());
    let _: () = Overlay::mark_written(any::<&mut Overlay>(), any::<u64>());
}

async fn mvcc_range() {
    let _: &Revision = &any::<Newest>().modified;
    let _: &u64 = &any::<Newest>().create;
    let _: &RangeResult = &any::<RangeRead>().result;
    let _: &Option<Revision> = &any::<RangeRead>().lost;
    let _: &Option<Revision> = &any::<RangeRead>().gone;
    let _: Option<Revision> = RangeRead::damaged(any::<&RangeRead>(), any::<Option<u64>>());
    async fn reading_members<'a, R>() {
        let _: &&IndexRoot = &any::<Reading<'_, R>>().root;
        let _: &u64 = &any::<Reading<'_, R>>().present;
        let _: &&R = &any::<Reading<'_, R>>().records;
    }
    async fn reading<R: Records>() {
        let _: Result<RangeRead, Fault> =
            <Reading<'_, R>>::range(any::<&Reading<'_, R>>(), any::<&kelson_storage::command::Range>());
    }
    async fn records<S: Records>() {
        let _: Result<Vec<Option<Arc<Row>>>, Fault> = <S as Records>::rows(any::<&S>(), any::<&[Revision]>());
        let _: Result<Vec<Option<Bytes>>, Fault> = <S as Records>::pairs(any::<&S>(), any::<&[Revision]>());
        let _: Vec<Option<Revision>> =
            <S as Records>::at_or_below(any::<&S>(), any::<&[Newest]>(), any::<u64>());
        let _: Option<i64> = <S as Records>::count_change(
            any::<&S>(),
            any::<u64>(),
            any::<u64>(),
            any::<Span<'_>>(),
            any::<usize>(),
        );
    }
    let _: Span<'_> = Span::Key(any::<&[u8]>());
    let _: Span<'_> = Span::From(any::<&[u8]>(), any::<Option<&[u8]>>());
    async fn for_each_2<'a, A0: FnMut(&[u8], &KeyMeta) -> ControlFlow<()>>() {
        let _: () = Span::for_each(any::<&Span<'_>>(), any::<&IndexRoot>(), any::<A0>());
    }
    let _: Span<'_> = Span::of(any::<&[u8]>(), any::<&[u8]>());
    let _: bool = Span::contains(any::<&Span<'_>>(), any::<&[u8]>());
    let _: u64 = Span::count(any::<&Span<'_>>(), any::<&IndexRoot>());
    let _: u64 = Span::bytes(any::<&Span<'_>>(), any::<&IndexRoot>());
}

async fn reached() {
    let _: &[(&str, &str)] = kelson_storage::reached::MARKS;
    let _: (&'static str, u64) = kelson_storage::reached::counts().next().unwrap();
    #[cfg(debug_assertions)]
    let _: () = kelson_storage::reached::hit(any::<usize>());
    let _: usize = kelson_storage::reached::place_of(any::<&str>());
}

async fn read_only_disk() {
    let _: ReadOnlyDisk = ReadOnlyDisk::new();
}

async fn real_disk() {
    let _: RealDisk = RealDisk::new();
    let _: RealDisk = RealDisk::without_sync();
}

async fn revision() {
    let _: &u64 = &any::<LogPosition>().term;
    let _: &u64 = &any::<LogPosition>().index;
    let _: &u64 = &any::<Revision>().main;
    let _: &u32 = &any::<Revision>().sub;
    let _: usize = Revision::ENCODED_BYTES;
    let _: Revision = Revision::new(any::<u64>(), any::<u32>());
    let _: [u8; 12] = Revision::to_bytes(any::<Revision>());
    let _: Revision = Revision::from_bytes(any::<[u8; 12]>());
}

async fn snapshot() {
    let _: Result<ImageReader, Fault> = ImageReader::create(any::<Arc<dyn Disk>>(), any::<&Path>());
    let _: &(dyn Send + Sync) = &any::<ImageReader>();
    let _: Result<(), Fault> = ImageReader::feed(any::<&mut ImageReader>(), any::<Bytes>());
    let _: Result<Meta, Fault> = ImageReader::finish(any::<ImageReader>());
    let _: Result<ImageWriter, Fault> = ImageWriter::new(any::<&Tables>());
    let _: &Meta = ImageWriter::meta(any::<&ImageWriter>());
    let _: Result<Option<Bytes>, Fault> = ImageWriter::next_frame(any::<&mut ImageWriter>());
    let _: Result<(), Fault> = snapshot::install(any::<&dyn Disk>(), any::<&Path>(), any::<&Path>());
    let _: Result<(), Fault> = snapshot::remove_leftovers(any::<&dyn Disk>(), any::<&Path>());
    let _: PathBuf = snapshot::temporary_beside(any::<&dyn Disk>(), any::<&Path>());
}

async fn store() {
    async fn apply_sink<S: ApplySink>() {
        let _: () = <S as ApplySink>::outcome(any::<&mut S>(), any::<CommandId>(), any::<Outcome>());
        let _: () = <S as ApplySink>::lease_granted(any::<&mut S>(), any::<i64>(), any::<i64>());
        let _: () = <S as ApplySink>::lease_revoked(any::<&mut S>(), any::<i64>());
    }
    let _: usize = store::COMMANDS_PER_LOCK;
    let _: &Option<LogPosition> = &any::<CheckpointStep>().durable;
    let _: &u64 = &any::<CheckpointStep>().unsynced_bytes;
    let _: &Option<u64> = &any::<CheckpointStep>().unsynced_file_bytes;
    let _: &bool = &any::<CheckpointStep>().compaction_pending;
    let _: &bool = &any::<CheckpointStep>().compaction_waits;
    let _: &bool = &any::<CheckpointStep>().index_file_pending;
    let _: &bool = &any::<CheckpointStep>().check_pending;
    let _: &bool = &any::<CheckpointStep>().space_is_free;
    let _: &bool = &any::<CheckpointStep>().space_pending;
    let _: &IndexFileAge = &any::<CheckpointStep>().index_file;
    let _: () = Checkpointer::write_index_file(any::<&mut Checkpointer>());
    let _: () = Checkpointer::finish_index_file(any::<&mut Checkpointer>());
    let _: Result<(), Fault> = Checkpointer::check_rows(any::<&mut Checkpointer>());
    let _: () = Checkpointer::log_ends(any::<&mut Checkpointer>(), any::<u64>());
    let _: Result<CheckpointStep, Fault> = Checkpointer::step(any::<&mut Checkpointer>(), any::<bool>());
    let _: Result<bool, Fault> = Checkpointer::bite_without_commit(any::<&mut Checkpointer>());
    let _: Option<Fault> = Checkpointer::take_index_file_failure(any::<&mut Checkpointer>());
    let _: &u64 = &any::<DatabaseSize>().allocated;
    let _: &u64 = &any::<DatabaseSize>().in_use;
    let _: &u32 = &any::<HashKv>().hash;
    let _: &i64 = &any::<HashKv>().compact_revision;
    let _: &u64 = &any::<HashKv>().hash_revision;
    let _: &u64 = &any::<HashKv>().revision;
    let _: &Vec<EventBatch> = &any::<HistoryBite>().batches;
    let _: &u64 = &any::<HistoryBite>().next;
    let _: &u64 = &any::<IndexFileAge>().behind;
    let _: &bool = &any::<IndexFileAge>().void;
    let _: &u64 = &any::<IndexFileAge>().keys;
    let _: &u64 = &any::<IndexFileAge>().rows;
    let _: &u64 = &any::<MemberRecord>().id;
    let _: &String = &any::<MemberRecord>().name;
    let _: &Vec<String> = &any::<MemberRecord>().peer_urls;
    let _: &Vec<String> = &any::<MemberRecord>().client_urls;
    let _: &bool = &any::<MemberRecord>().is_learner;
    let _: &bool = &any::<Opening>().from_index_file;
    let _: &Option<String> = &any::<Opening>().unfit;
    let _: &u64 = &any::<Opening>().rows;
    let _: &u64 = &any::<Opening>().keys;
    let _: &u64 = &any::<Operations>().puts;
    let _: &u64 = &any::<Operations>().deletes;
    let _: &u64 = &any::<Operations>().txns;
    let _: &u64 = &any::<Operations>().ranges;
    let _ = ReadError::Rejected(any::<Rejected>());
    let _ = ReadError::Fault(any::<Fault>());
    async fn for_each_size<A0: FnMut(u32) -> ControlFlow<()>>() {
        let _: () = ReadView::for_each_size(
            any::<&ReadView>(),
            any::<&kelson_storage::command::Range>(),
            any::<A0>(),
        );
    }
    let _: u64 = ReadView::revision(any::<&ReadView>());
    let _: u64 = ReadView::record_bytes(any::<&ReadView>(), any::<&kelson_storage::command::Range>());
    let _: Result<RangeResult, ReadError> =
        ReadView::range(any::<&ReadView>(), any::<&kelson_storage::command::Range>());
    let _: Result<TxnApplied, ReadError> = ReadView::txn(any::<&ReadView>(), any::<&Txn>());
    let _: Result<Store, Fault> = Store::open(any::<Arc<dyn Disk>>(), any::<StoreOptions>());
    let _: Result<(), Fault> = Store::replace(any::<&mut Store>(), any::<Tables>());
    let _: u64 = Store::rolling_hash(any::<&Store>());
    let _: &Opening = Store::opening(any::<&Store>());
    let _: Option<LogPosition> = Store::applied(any::<&Store>());
    let _: u64 = Store::log_end(any::<&Store>());
    let _: Option<(Option<LogPosition>, Bytes)> = Store::membership(any::<&Store>());
    let _: Result<(), Fault> = Store::apply_batch(
        any::<&mut Store>(),
        any::<LogPosition>(),
        any::<&Bytes>(),
        any::<&mut dyn ApplySink>(),
    );
    let _: Result<(), Fault> = Store::apply_blank(any::<&mut Store>(), any::<LogPosition>());
    let _: Result<(), Fault> = Store::apply_membership(
        any::<&mut Store>(),
        any::<LogPosition>(),
        any::<Bytes>(),
        any::<Vec<MemberRecord>>(),
    );
    let _: StoreReader = Store::reader(any::<&Store>());
    let _: Checkpointer = Store::checkpointer(any::<&Store>());
    let _: &PathBuf = &any::<StoreOptions>().database;
    let _: &CacheBudget = &any::<StoreOptions>().cache;
    let _: ReadView = StoreReader::view(any::<&StoreReader>());
    let _: ReadView = StoreReader::pinned_view(any::<&StoreReader>());
    let _: u64 = StoreReader::revision(any::<&StoreReader>());
    let _: Option<u64> = StoreReader::compacted(any::<&StoreReader>());
    let _: Option<LogPosition> = StoreReader::applied(any::<&StoreReader>());
    let _: bool = StoreReader::compaction_finished(any::<&StoreReader>(), any::<u64>());
    let _: Option<i64> = StoreReader::lease_ttl(any::<&StoreReader>(), any::<i64>());
    let _: Option<Vec<Bytes>> = StoreReader::lease_keys(any::<&StoreReader>(), any::<i64>());
    let _: Vec<(i64, i64)> = StoreReader::leases(any::<&StoreReader>());
    let _: Vec<(u64, AlarmKind)> = StoreReader::alarms(any::<&StoreReader>());
    let _: Vec<MemberRecord> = StoreReader::members(any::<&StoreReader>());
    let _: Vec<u64> = StoreReader::removed_members(any::<&StoreReader>());
    let _: Option<String> = StoreReader::cluster_version(any::<&StoreReader>());
    let _: DatabaseSize = StoreReader::size(any::<&StoreReader>());
    let _: () = StoreReader::count_range(any::<&StoreReader>());
    let _: Operations = StoreReader::operations(any::<&StoreReader>());
    let _: usize = StoreReader::unwritten_bytes(any::<&StoreReader>());
    let _: Arc<Tables> = StoreReader::tables(any::<&StoreReader>());
    let _: (Option<LogPosition>, u64) = StoreReader::rolling_hash(any::<&StoreReader>());
    let _: Result<HashKv, ReadError> = StoreReader::hash_kv(any::<&StoreReader>(), any::<i64>());
    let _: Result<Option<Bytes>, Fault> = StoreReader::record(any::<&StoreReader>(), any::<Revision>());
    let _: Result<HistoryBite, ReadError> =
        StoreReader::history(any::<&StoreReader>(), any::<u64>(), any::<usize>());
    let _: Arc<EventRing> = StoreReader::event_ring(any::<&StoreReader>());
}

async fn tables() {
    let _: &u64 = &any::<Contents>().rows;
    let _: &u64 = &any::<Contents>().row_bytes;
    let _: &u64 = &any::<Contents>().leases;
    let _: &i64 = &any::<LeaseRow>().id;
    let _: &i64 = &any::<LeaseRow>().ttl;
    let _: &Option<LogPosition> = &any::<Meta>().applied;
    let _: &Option<(Option<LogPosition>, Bytes)> = &any::<Meta>().membership;
    let _: &u64 = &any::<Meta>().revision;
    let _: &Option<u64> = &any::<Meta>().compact_scheduled;
    let _: &Option<u64> = &any::<Meta>().compact_finished;
    let _: &Bytes = &any::<Meta>().sessions;
    let _: &u64 = &any::<Meta>().hash;
    let _: &Vec<MemberRecord> = &any::<Meta>().members;
    let _: &Vec<u64> = &any::<Meta>().removed_members;
    let _: &Vec<(u64, AlarmKind)> = &any::<Meta>().alarms;
    let _: &Option<String> = &any::<Meta>().cluster_version;
    let _: &u64 = &any::<Meta>().log_end;
    let _: &bool = &any::<Row>().tombstone;
    let _: &Option<Revision> = &any::<Row>().previous;
    let _: &Bytes = &any::<Row>().kv;
    async fn scan<A0: FnMut(Revision, Row) -> Result<(), Fault>>() {
        let _: Result<(), Fault> = Tables::scan(any::<&Tables>(), any::<A0>());
    }
    async fn scan_from<A0: FnMut(Revision, Row) -> Result<(), Fault>>() {
        let _: Result<(), Fault> = Tables::scan_from(any::<&Tables>(), any::<Revision>(), any::<A0>());
    }
    let _: Result<Tables, Fault> = Tables::open(any::<Arc<dyn Disk>>(), any::<&Path>(), any::<usize>());
    let _: bool = Tables::exists(any::<&dyn Disk>(), any::<&Path>());
    let _: Result<Meta, Fault> = Tables::meta(any::<&Tables>());
    let _: Result<Vec<LeaseRow>, Fault> = Tables::leases(any::<&Tables>());
    let _: Result<Option<Row>, Fault> = Tables::read(any::<&Tables>(), any::<Revision>());
    let _: Result<Vec<(Revision, Row)>, Fault> =
        Tables::read_from(any::<&Tables>(), any::<Revision>(), any::<usize>());
    let _: Result<(), Fault> = Tables::write(any::<&Tables>(), any::<&WriteBatch>(), any::<bool>());
    let _: Option<u64> = Tables::unsynced_bytes(any::<&Tables>());
    let _: Result<bool, Fault> = Tables::give_back_space(any::<&Tables>());
    let _: DatabaseSize = Tables::size(any::<&Tables>());
    let _: Contents = Tables::contents(any::<&Tables>());
    let _: &Path = Tables::path(any::<&Tables>());
    let _: &Vec<(Revision, Arc<Row>)> = &any::<WriteBatch>().rows;
    let _: &Vec<Revision> = &any::<WriteBatch>().deletes;
    let _: &Vec<LeaseRow> = &any::<WriteBatch>().leases_put;
    let _: &Vec<i64> = &any::<WriteBatch>().leases_removed;
    let _: &Meta = &any::<WriteBatch>().meta;
    let _: Result<(), Fault> = tables::install(any::<&dyn Disk>(), any::<&Path>(), any::<&Path>());
    let _: Result<(), Fault> = tables::remove_leftovers(any::<&dyn Disk>(), any::<&Path>());
    let _: PathBuf = tables::temporary_beside(any::<&dyn Disk>(), any::<&Path>());
}

async fn testing() {
    let _ = DiskError::Broken;
    let _ = DiskError::Full;
    let _ = DiskOperation::Create;
    let _ = DiskOperation::Write;
    let _ = DiskOperation::SetLength;
    let _ = DiskOperation::MakeHole;
    let _ = DiskOperation::Sync;
    let _ = DiskOperation::Rename;
    let _ = DiskOperation::Remove;
    let _ = DiskOperation::SyncDirectory;
    async fn damage<A0: FnOnce(&mut Vec<u8>)>() {
        let _: bool = FaultyDisk::damage(any::<&FaultyDisk>(), any::<&Path>(), any::<A0>());
    }
    let _: FaultyDisk = FaultyDisk::new();
    let _: FaultyDisk = FaultyDisk::crash(any::<&FaultyDisk>(), any::<u64>());
    let _: FaultyDisk = FaultyDisk::restart(any::<&FaultyDisk>());
    let _: u64 = FaultyDisk::operations(any::<&FaultyDisk>());
    let _: u64 = FaultyDisk::bytes_written(any::<&FaultyDisk>());
    let _: () = FaultyDisk::fail_nth(
        any::<&FaultyDisk>(),
        any::<u64>(),
        any::<Option<DiskOperation>>(),
        any::<DiskError>(),
    );
    let _: bool = FaultyDisk::failure_is_pending(any::<&FaultyDisk>());
    let _: () = FaultyDisk::set_capacity(any::<&FaultyDisk>(), any::<Option<u64>>());
    let _: () = FaultyDisk::record(any::<&FaultyDisk>(), any::<Recording>());
    let _: Vec<FaultyDisk> = FaultyDisk::take_recorded(any::<&FaultyDisk>());
    let _: Vec<(PathBuf, u64)> = FaultyDisk::files(any::<&FaultyDisk>());
    let _: Option<Vec<u8>> = FaultyDisk::bytes(any::<&FaultyDisk>(), any::<&Path>());
    let _: Option<u64> = FaultyDisk::bytes_taken(any::<&FaultyDisk>(), any::<&Path>());
    let _: bool = FaultyDisk::flip_bit(any::<&FaultyDisk>(), any::<&Path>(), any::<u64>(), any::<u8>());
    let _: Random = Random::new(any::<u64>());
    let _: u64 = Random::number(any::<&mut Random>());
    let _: u64 = Random::below(any::<&mut Random>(), any::<u64>());
    let _: usize = Random::place(any::<&mut Random>(), any::<usize>());
    let _: bool = Random::chance(any::<&mut Random>(), any::<u64>(), any::<u64>());
    let _ = Recording::Off;
    let _ = Recording::Syncs;
    let _ = Recording::All;
}

async fn txn() {
    async fn before_members<'a, R>() {
        let _: &Reading<'_, R> = &any::<Before<'_, R>>().state;
        let _: &Option<u64> = &any::<Before<'_, R>>().compacted;
    }
    async fn check<R: Records, A0: Fn(i64) -> bool>() {
        let _: Result<(), Rejected> = <Before<'_, R>>::check(
            any::<&Before<'_, R>>(),
            any::<&Txn>(),
            any::<&Decisions>(),
            any::<A0>(),
        );
    }
    async fn before<R: Records>() {
        let _: Result<Decisions, Undecided> = <Before<'_, R>>::decide(any::<&Before<'_, R>>(), any::<&Txn>());
    }
    let _: bool = Decisions::iter(any::<&Decisions>()).next().unwrap();
    let _ = Undecided::Rejected(any::<Rejected>());
    let _ = Undecided::Fault(any::<Fault>());
    let _ = Undecided::Lost(any::<Revision>());
    let _: &[TxnOp] = txn::branch(any::<&Txn>(), any::<bool>());
    let _: bool = txn::has_put(any::<&Txn>());
    let _: bool = txn::is_read_only(any::<&Txn>());
    async fn run_reads<E, A0: FnMut(&kelson_storage::command::Range) -> Result<RangeResult, E>>() {
        let _: Result<TxnApplied, E> =
            txn::run_reads::<E>(any::<&Txn>(), any::<bool>(), any::<u64>(), any::<A0>());
    }
}

async fn wal() {
    let _ = FlushStep::Written;
    let _ = FlushStep::Synced;
    let _: &Option<Bytes> = &any::<Recovered>().vote;
    let _: &Option<LogPosition> = &any::<Recovered>().committed;
    let _: &Option<LogPosition> = &any::<Recovered>().purged;
    let _: &Option<LogPosition> = &any::<Recovered>().last;
    let _: &u64 = &any::<Recovered>().incarnation;
    let _: &Option<(PathBuf, u64, u64)> = &any::<Recovered>().tail_cut;
    let _: Result<(Wal, Recovered), Fault> =
        Wal::open(any::<Arc<dyn Disk>>(), any::<WalOptions>(), any::<bool>());
    let _: bool = Wal::exists(any::<&dyn Disk>(), any::<&Path>());
    async fn flush_in_steps<A0: FnMut(FlushStep)>() {
        let _: Result<(), Fault> = Wal::flush_in_steps(any::<&mut Wal>(), any::<bool>(), any::<A0>());
    }
    let _: WalReader = Wal::reader(any::<&Wal>());
    let _: Result<(), Fault> = Wal::append(any::<&mut Wal>(), any::<&WalEntry>());
    let _: () = Wal::save_vote(any::<&mut Wal>(), any::<Bytes>());
    let _: () = Wal::save_committed(any::<&mut Wal>(), any::<LogPosition>());
    let _: () = Wal::save_incarnation(any::<&mut Wal>(), any::<u64>());
    let _: Result<(), Fault> = Wal::truncate_after(any::<&mut Wal>(), any::<Option<LogPosition>>());
    let _: Result<(), Fault> = Wal::purge(any::<&mut Wal>(), any::<LogPosition>());
    let _: usize = Wal::buffered_bytes(any::<&Wal>());
    let _: Result<(), Fault> = Wal::flush(any::<&mut Wal>(), any::<bool>());
    let _: Result<(), Fault> = Wal::keep_up(any::<&mut Wal>());
    let _: Result<bool, Fault> = Wal::tidy(any::<&mut Wal>());
    let _: Result<(), Fault> = Wal::seal(any::<&mut Wal>());
    let _: usize = Wal::spare_segments(any::<&Wal>());
    let _: bool = Wal::is_out_of_space(any::<&Wal>());
    let _: &LogPosition = &any::<WalEntry>().position;
    let _: &Bytes = &any::<WalEntry>().payload;
    let _: &PathBuf = &any::<WalOptions>().directory;
    let _: &u64 = &any::<WalOptions>().cluster_id;
    let _: &u64 = &any::<WalOptions>().member_id;
    let _: &u64 = &any::<WalOptions>().segment_bytes;
    let _: Result<Vec<WalEntry>, Fault> =
        WalReader::read(any::<&WalReader>(), any::<u64>(), any::<u64>(), any::<usize>());
    let _: Option<u64> = WalReader::newest_beyond_files(any::<&WalReader>(), any::<u64>());
    let _: Option<LogPosition> = WalReader::position_of(any::<&WalReader>(), any::<u64>());
}
