//! The format of the continuous archive: applied changes, cut into segments that are the same on every
//! member.
//!
//! A [`Timeline`] is replicated state. Apply dates each entry by its leader's clock, and ends a segment at a
//! [`Boundary`]. A member that archives also encodes each change as a [`Record`], and takes the finished
//! [`Segment`]s from its [`Feed`]. `docs/internals/formats.md` specifies the bytes.

mod feed;
mod record;
mod timeline;

pub use feed::{Feed, SEGMENT_BYTES_MAX, Segment};
pub(crate) use record::{AlarmRecord, MemberName};
pub use record::{Cause, InvalidSegment, Record, Records};
pub use timeline::{Boundary, Span, Timeline};
