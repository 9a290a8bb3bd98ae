//! Checks the copies of a bucket that were taken during a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kelson_archive::testing::{Listed, Offer};
use kelson_storage::testing::Random;

use super::bucket::SimBucket;
use super::model::{Exported, Model};

/// The files of a bucket at one moment.
pub(super) type Files = BTreeMap<String, (Bytes, usize)>;

/// Lists `files` without faults.
pub(super) async fn list(files: Files) -> Listed {
    let bucket = SimBucket::new(Random::new(0), files);
    Listed::of(Arc::new(bucket)).await.expect("the copy has no faults")
}

/// Exports both ends and a sample of each range that is offered, and compares each result with the `models`.
/// Returns the number of exports.
pub(super) async fn exports(listed: &Listed, models: &[Model], random: &mut Random) -> Result<u64, String> {
    let (offers, mut exports) = (listed.offers(), 0);
    let read =
        |snapshot: Result<Vec<u8>, String>| Exported::of(&snapshot?).map_err(|error| error.to_string());
    for offer in &offers {
        let Offer { id, times, revisions, .. } = offer;
        // The times of entries are those at which the state changes.
        let entries = models.iter().flat_map(|model| &model.entries).map(|(_, entry)| entry.time_ms);
        let changes: Vec<_> = entries.filter(|time| times.contains(time)).collect();
        let change = (!changes.is_empty()).then(|| changes[random.place(changes.len())]);
        let any = times.start + random.below((times.end - times.start).max(1));
        let sample = [times.start, times.end.saturating_sub(1), any].into_iter();
        for time in
            sample.chain(change).chain(change.map(|time| time - 1)).filter(|time| times.contains(time))
        {
            let fits = offers.iter().filter(|other| other.id == *id && other.times.contains(&time)).count();
            match read(listed.export_time(id, time).await) {
                Ok(exported)
                    if fits == 1 && models.iter().any(|model| model.has_state_at(time, &exported)) =>
                {
                    exports += 1
                }
                Err(why) if fits > 1 && why.contains("ambiguous") => {}
                result => {
                    return Err(format!(
                        "time {time}, which {fits} ranges such as {offer:?} offer, exports {result:?}"
                    ));
                }
            }
        }
        let any = revisions.start() + random.below(revisions.end() - revisions.start() + 1);
        for revision in [*revisions.start(), any, *revisions.end()] {
            match read(listed.export_revision(id, revision).await) {
                Ok(exported)
                    if exported.revision == revision
                        && models.iter().any(|model| model.has_keys(&exported)) =>
                {
                    exports += 1
                }
                result => return Err(format!("revision {revision} of {offer:?} exports {result:?}")),
            }
        }
    }
    Ok(exports)
}

/// Checks that the `later` offers still have the times of the `earlier` ones that are within `retention_ms`
/// of their timeline's end. It needs clocks that do not step.
pub(super) fn retention(earlier: &[Offer], later: &[Offer], retention_ms: u64) -> Result<(), String> {
    let timeline = |offer: &Offer| offer.id.split('/').next().map(str::to_owned);
    for offer in earlier {
        let same = || later.iter().filter(|other| timeline(other) == timeline(offer));
        let end = same().map(|other| other.times.end).max().unwrap_or(0);
        let oldest = offer.times.start.max(end.saturating_sub(retention_ms));
        if offer.times.contains(&oldest) && !same().any(|other| other.times.contains(&oldest)) {
            return Err(format!("time {oldest} of {offer:?} was pruned, leaving {later:?}"));
        }
    }
    Ok(())
}
