//! [`SlowFile`]: a FUSE file system whose root is one file, which responds at the speed of a volume.
//!
//! Each read or write goes to the image at once. Only its response is delayed, by a second thread, so that
//! many requests can be in flight.

#![expect(clippy::disallowed_methods, reason = "it emulates a device in real time, on threads of its own")]

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use fuser::{
    FileAttr, FileHandle, Filesystem, INodeNo, KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData,
    ReplyWrite, Request, WriteFlags,
};
use parking_lot::Mutex;

use super::admission::Admission;
use super::spec::Limits;

/// The requests that the kernel may have in flight. It exceeds the loop device's queue, so it limits nothing.
const IN_FLIGHT_MAX: u16 = 1024;
/// The attributes never change, so the kernel may cache them for any time.
const ATTRIBUTES_TTL: Duration = Duration::from_secs(24 * 3600);
/// An access to the image that takes longer causes a warning, because it looks like a stall of the member.
const STALL_MIN: Duration = Duration::from_millis(50);

type Respond = Box<dyn FnOnce() + Send>;

/// The file behind a volume's loop device.
pub(super) struct SlowFile {
    image: File,
    attributes: FileAttr,
    start: Instant,
    admission: Mutex<Admission>,
    /// The responses, in the order of the times at which they are due.
    responses: mpsc::SyncSender<(Instant, Respond)>,
}

impl SlowFile {
    /// Returns a file with the content of `image`, and starts the thread that sends its responses.
    pub(super) fn new(image: File, limits: Limits) -> io::Result<Self> {
        let attributes = FileAttr { ino: INodeNo::ROOT, nlink: 1, ..FileAttr::try_from(&image.metadata()?)? };
        let (responses, queue) = mpsc::sync_channel::<(Instant, Respond)>(IN_FLIGHT_MAX.into());
        std::thread::spawn(move || {
            for (due, respond) in queue {
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                respond();
            }
        });
        Ok(Self {
            image,
            attributes,
            start: Instant::now(),
            admission: Mutex::new(Admission::new(limits)),
            responses,
        })
    }

    /// Calls `respond` when a request of `bytes` that came at `arrival` is complete.
    fn delay(&self, arrival: Instant, bytes: u32, respond: impl FnOnce() + Send + 'static) {
        let access = arrival.elapsed();
        if access > STALL_MIN {
            eprintln!("warning: the emulation of a volume stalled for {access:.0?} on its image");
        }
        let due = self.start + self.admission.lock().admit(arrival - self.start, bytes);
        let sent = self.responses.send((due, Box::new(respond)));
        sent.expect("the thread runs as long as this sender exists");
    }
}

impl Filesystem for SlowFile {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let result = config.set_max_background(IN_FLIGHT_MAX);
        result.map(drop).or(Err(io::ErrorKind::InvalidInput.into()))
    }

    fn getattr(&self, _: &Request, _: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&ATTRIBUTES_TTL, &self.attributes);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let (arrival, mut data) = (Instant::now(), vec![0; size as usize]);
        match self.image.read_exact_at(&mut data, offset) {
            Ok(()) => self.delay(arrival, size, move || reply.data(&data)),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let (arrival, size) = (Instant::now(), data.len() as u32);
        match self.image.write_all_at(data, offset) {
            Ok(()) => self.delay(arrival, size, move || reply.written(size)),
            Err(error) => reply.error(error.into()),
        }
    }
}
