//! Which requests a pass sends to the device, and how many at a time.

use super::*;

const MIB: u64 = 1024 * 1024;

/// A file that records the reads which were announced to it.
#[derive(Debug, Default)]
struct Recorder {
    data: Vec<Range<u64>>,
    room_bytes: u64,
    announced: Mutex<Vec<Range<u64>>>,
    /// The announced reads that nothing has waited for, now and at most.
    in_flight: Mutex<(u64, u64)>,
    fails: bool,
}

impl Recorder {
    fn new(data: impl IntoIterator<Item = Range<u64>>, room_bytes: u64) -> Self {
        Self { data: data.into_iter().collect(), room_bytes, ..Self::default() }
    }

    fn has_read(&self, bytes: &Range<u64>) -> bool {
        let mut announced = self.announced.lock().clone();
        announced.sort_by_key(|read| read.start);
        let extend = |end: u64, read: &Range<u64>| if read.start <= end { end.max(read.end) } else { end };
        announced.iter().fold(bytes.start, extend) >= bytes.end
    }

    fn bytes_read(&self) -> u64 {
        self.announced.lock().iter().map(|read| read.end - read.start).sum()
    }
}

impl DiskFile for Recorder {
    fn read_ahead(&self, bytes: Range<u64>) {
        self.announced.lock().push(bytes);
        let (now, most) = &mut *self.in_flight.lock();
        *now += 1;
        *most = (*most).max(*now);
    }
    fn read_exact_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
        self.in_flight.lock().0 -= 1;
        if self.fails { Err(io::Error::other("bad sector")) } else { Ok(()) }
    }
    fn cache_room_bytes(&self) -> Option<u64> {
        Some(self.room_bytes)
    }
    fn disk_bytes(&self) -> Option<u64> {
        Some(self.data.iter().map(|data| data.end - data.start).sum())
    }
    fn length(&self) -> io::Result<u64> {
        Ok(self.data.last().map_or(0, |data| data.end))
    }
    fn next_data(&self, from: u64) -> io::Result<Option<Range<u64>>> {
        let data = self.data.iter().find(|data| data.end > from);
        Ok(data.map(|data| data.start.max(from)..data.end))
    }
    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        panic!("a pass only reads")
    }
    fn set_length(&self, _: u64) -> io::Result<()> {
        panic!("a pass only reads")
    }
    fn sync(&self) -> io::Result<()> {
        panic!("a pass only reads")
    }
    fn try_lock(&self) -> io::Result<()> {
        panic!("a pass only reads")
    }
}

fn pass_over(file: &Recorder) {
    let warming = Warming::new();
    warming.begin(file, Vec::new()).unwrap();
    warming.run(file);
}

/// Returns `count` pages that are spread over the first `bytes` of a file.
fn pages(count: u64, bytes: u64) -> Vec<Range<u64>> {
    Vec::from_iter((0..count).map(|page| page * (bytes / count)).map(|at| at..at + 4096))
}

#[test]
fn a_pass_reads_all_data_in_chunks_and_skips_holes_and_errors() {
    for fails in [false, true] {
        let file = Recorder::new([0..8 * MIB, 1000 * MIB..1004 * MIB + 4096], 16 * MIB);
        let file = Recorder { fails, ..file };
        pass_over(&file);
        assert!(file.data.iter().all(|data| file.has_read(data)));
        assert_eq!(file.bytes_read(), 12 * MIB + 4096);
        assert_eq!(file.announced.lock().len(), 12 * 4 + 1);
    }
}

#[test]
fn the_first_pages_precede_those_of_a_lookup() {
    let (file, warming) = (Recorder::new(Some(0..1024 * MIB), u64::MAX), Warming::new());
    let first = 900 * MIB..900 * MIB + 4096;
    warming.begin(&file, vec![first.clone()]).unwrap();
    warming.announce(&file, pages(100, 800 * MIB));
    let announced = file.announced.lock();
    assert_eq!(announced.iter().find(|read| read.end - read.start == 4096), Some(&first));
}

#[test]
fn only_a_file_that_fits_into_memory_gets_a_pass() {
    let has_pass = |room| Warming::new().begin(&Recorder::new(Some(0..70 * MIB), room), Vec::new()).is_some();
    assert!(has_pass(80 * MIB));
    assert!(!has_pass(79 * MIB));
}

#[test]
fn the_holes_within_chunks_count_towards_the_memory() {
    let file = Recorder::new(pages(2048, 512 * MIB), 16 * MIB);
    pass_over(&file);
    assert_eq!(file.bytes_read(), 14 * MIB);
}

#[test]
fn a_large_lookup_gets_its_pages_without_filling_the_queue_and_advances_the_pass() {
    let (file, warming) = (Recorder::new(Some(0..1024 * MIB), u64::MAX), Warming::new());
    warming.begin(&file, Vec::new()).unwrap();
    let mut wanted = pages(1000, 1000 * MIB);
    wanted.push(1010 * MIB..1020 * MIB);
    warming.announce(&file, wanted.clone());
    assert!(wanted.iter().all(|bytes| file.has_read(bytes)));
    assert!(file.in_flight.lock().1 <= OPERATIONS_MAX);
    assert!(file.has_read(&(0..16 * MIB)));
    assert!(file.bytes_read() < 300 * MIB, "the lookup has waited for the pass");
}

#[test]
fn a_small_lookup_submits_its_own_pages_at_once_even_during_a_pass() {
    let (file, warming) = (Recorder::new(Some(0..1024 * MIB), u64::MAX), Warming::new());
    warming.begin(&file, Vec::new()).unwrap();
    let wanted = pages(SMALL_LOOKUP_READS_MAX as u64, 1000 * MIB);
    warming.announce(&file, wanted.clone());
    assert_eq!(*file.announced.lock(), wanted);
}

#[test]
fn without_a_pass_a_large_lookup_stays_ahead_of_its_reads_without_filling_the_queue() {
    let (file, warming) = (Recorder::new(Some(0..1024 * MIB), u64::MAX), Warming::new());
    let wanted = pages(1000, 1000 * MIB);
    let mut read_ahead = warming.announce(&file, wanted.clone());
    for (place, bytes) in wanted.iter().enumerate() {
        read_ahead.advance_to(bytes.start);
        let least = wanted.len().min(place + 1 + OPERATIONS_MIN as usize / 2);
        assert!(file.announced.lock().len() >= least, "at read {place}");
        file.read_exact_at(&mut [], bytes.start).unwrap();
    }
    assert_eq!(*file.announced.lock(), wanted);
    assert!(file.in_flight.lock().1 <= OPERATIONS_MAX);
}

#[test]
fn lookups_get_their_pages_while_the_pass_is_stopped_and_the_file_is_released() {
    for _ in 0..20 {
        let file = Arc::new(Recorder::new(Some(0..64 * MIB), u64::MAX));
        let warming = Warming::new();
        let thread = warming.start(file.clone(), Vec::new()).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| {
                    let mut read_ahead = warming.announce(&*file, pages(64, 64 * MIB));
                    for bytes in pages(64, 64 * MIB) {
                        read_ahead.advance_to(bytes.start);
                    }
                });
            }
            drop(thread);
        });
        assert!(pages(64, 64 * MIB).iter().all(|bytes| file.has_read(bytes)));
        assert_eq!(Arc::strong_count(&file), 1);
    }
}

#[test]
fn the_size_of_a_turn_settles_at_what_the_volume_serves_in_its_time() {
    // Operations and MiB per second, and the share of the bandwidth that the pass gets at least, in percent.
    for (operations_per_second, mib_per_second, share) in [(3000, 125, 80), (500, 100, 60)] {
        let time = |operations: u64| {
            let transfer = Duration::from_secs(chunks_of_turn(operations)) / (4 * mib_per_second);
            transfer.max(Duration::from_secs(operations) / operations_per_second)
        };
        for first in [OPERATIONS_MIN, OPERATIONS_MAX] {
            let operations =
                (0..10).fold(first, |operations, _| next_operations(operations, time(operations)));
            assert!(time(operations) <= TURN_TIME);
            let mib = chunks_of_turn(operations) as f64 / 4.0 / time(operations).as_secs_f64();
            assert!(mib * 100.0 >= f64::from(mib_per_second * share), "{mib}");
        }
    }
    assert_eq!(next_operations(OPERATIONS_MIN, Duration::from_secs(2)), OPERATIONS_MIN);
    assert_eq!(next_operations(OPERATIONS_MAX, Duration::ZERO), OPERATIONS_MAX);
}
