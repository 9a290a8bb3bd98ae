//! Metrics of compression and encryption at rest.

use kelson_raft::node::StorageStatus;
use kelson_shared::base::metrics_text::Text;

pub(super) fn write(text: &mut Text, status: StorageStatus) {
    text.gauge(
        "kelson_storage_disk_bytes",
        "Bytes that the database file takes on the disk.",
        status.disk_bytes,
    );
    text.gauge("kelson_storage_compressing", "Whether new rows are compressed.", u8::from(status.compresses));
    text.gauge(
        "kelson_storage_converting",
        "Whether stored data has yet to be converted to the member's compression and encryption key.",
        u8::from(status.is_converting),
    );
    text.info(
        "kelson_storage_encryption_info",
        "The id of the key that encrypts new data, or none.",
        "key",
        &status.key.map_or("none".to_owned(), |key| key.to_string()),
    );
}
