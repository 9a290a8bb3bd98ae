//! [`Destinations`]: where a member's settings send its backups.

use kelson_archive::variables::Role;
use kelson_shared::config::archive::Location;
use kelson_shared::config::flags::quantity;

use crate::setup::backup_key::RECIPIENT;
use crate::setup::env_file::Variables;

/// The settings that turn backups on.
pub(crate) const ARCHIVE_URL: &str = "ETCD_ARCHIVE_URL";
pub(crate) const BACKUP_DIR: &str = "ETCD_AUTO_BACKUP_DIR";

/// The archive and the directory of scheduled backups. It has no `Debug`, because it holds credentials.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Destinations {
    /// The archive, and the variables that its client obeys.
    pub archive: Option<(Location, Variables)>,
    pub directory: Option<String>,
}

impl Destinations {
    /// Reads a member's flattened `settings`.
    pub(crate) fn of(settings: &Variables) -> Self {
        let location = value(settings, ARCHIVE_URL).and_then(|url| Location::parse(url).ok());
        let with_variables = |location: Location| {
            let mut variables = settings.clone();
            variables.retain(|name, _| {
                location.provider().is_some_and(|provider| Role::of(provider, name).is_some())
            });
            (location, variables)
        };
        Self {
            archive: location.map(with_variables),
            directory: value(settings, BACKUP_DIR).map(str::to_owned),
        }
    }

    /// As [`Self::of`], but only those that must work. The other members archive for a witness or a replica,
    /// whose site need not reach the bucket.
    pub(crate) fn required_by(settings: &Variables) -> Self {
        let mut destinations = Self::of(settings);
        destinations.archive.take_if(|_| is_on(settings, "ETCD_WITNESS") || is_on(settings, "ETCD_REPLICA"));
        destinations
    }

    /// Returns those of these destinations that `former` lacks, or reaches with other variables.
    pub(crate) fn changed_from(mut self, former: &Self) -> Self {
        self.archive.take_if(|archive| Some(&*archive) == former.archive.as_ref());
        self.directory.take_if(|directory| Some(&*directory) == former.directory.as_ref());
        self
    }

    /// Whether one of these destinations is at a place where `former` has none.
    pub(crate) fn has_place_beyond(&self, former: &Self) -> bool {
        let place = |destinations: &Self| destinations.archive.as_ref().map(|(location, _)| location.clone());
        (self.archive.is_some() && place(self) != place(former))
            || (self.directory.is_some() && self.directory != former.directory)
    }
}

/// Whether a member with these flattened `settings` encrypts its data, and has not been told how to store its
/// backups.
pub(crate) fn lacks_recipient(settings: &Variables) -> bool {
    let has_key = ["ETCD_ENCRYPTION_KEY_FILE", "ETCD_ENCRYPTION_KEY_COMMAND"]
        .iter()
        .any(|name| value(settings, name).is_some());
    has_key && !is_on(settings, "ETCD_ALLOW_PLAINTEXT_BACKUPS") && value(settings, RECIPIENT).is_none()
}

pub(super) fn is_on(settings: &Variables, name: &str) -> bool {
    value(settings, name).is_some_and(|text| quantity::boolean(text) == Ok(true))
}

fn value<'s>(settings: &'s Variables, name: &str) -> Option<&'s str> {
    settings.get(name).map(String::as_str).filter(|value| !value.is_empty())
}
