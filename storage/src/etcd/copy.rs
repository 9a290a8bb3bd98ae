//! [`write_copy`]: writes an open database as a snapshot, with the passwords that its header has now.

use std::io::Write;

use super::buckets::{self, Hashing};
use super::database::Database;
use super::export::ExportError;
use super::schema;
use crate::bbolt::{Layout, Writer};

/// Writes `source` and a new digest to `output`, in two passes and in small writes. The caller must have
/// verified the digest of `source`, because the new one would hide any corruption.
///
/// # Errors
/// [`ExportError::Read`] if `source` is corrupt, and [`ExportError::Write`].
pub fn write_copy(source: &Database, output: &mut dyn Write) -> Result<(), ExportError> {
    let layout = write_buckets(source, Writer::measure())?;
    let mut hashing = Hashing::new(output);
    write_buckets(source, Writer::new(&mut hashing, layout)?)?;
    Ok(hashing.finish()?)
}

fn write_buckets(source: &Database, mut writer: Writer<impl Write>) -> Result<Layout, ExportError> {
    let auth = source.header().auth.to_record();
    for (name, mut cursor) in source.cursors() {
        match name {
            schema::AUTH => buckets::write_auth_state(&mut writer, &auth)?,
            schema::AUTH_USERS => buckets::write_users(&mut writer, &auth)?,
            _ => {
                while let Some((key, value)) = cursor.next_pair()? {
                    writer.put(&key, &value)?;
                }
                writer.end_bucket(name)?;
            }
        }
    }
    Ok(writer.finish()?)
}
